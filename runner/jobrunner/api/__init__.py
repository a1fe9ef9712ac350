"""What an application calls: it defines handlers, and enqueues and looks up their jobs."""

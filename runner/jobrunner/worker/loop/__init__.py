"""The event loop of async handlers, and the threads that serve it."""

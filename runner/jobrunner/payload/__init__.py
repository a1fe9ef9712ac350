"""How a handler's arguments become JSON at the enqueue, and Python values again in the runner."""

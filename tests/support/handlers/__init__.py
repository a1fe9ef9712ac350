"""Job handlers for tests, and a context that runs a handler without a runner."""

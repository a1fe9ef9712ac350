"""When to stop claiming."""

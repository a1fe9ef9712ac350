"""The start and end of a runner: its lifespan hooks, memory and exit."""

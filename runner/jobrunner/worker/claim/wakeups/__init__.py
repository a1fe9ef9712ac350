"""When to claim: notifications, polls and the timer of schedules."""

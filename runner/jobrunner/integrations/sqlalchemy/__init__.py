"""SQLAlchemy: enqueues in its transactions, the rows of steps, and the errors of its connections."""

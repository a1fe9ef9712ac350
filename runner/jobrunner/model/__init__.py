"""What producers and runners both know of a job and its handler. It imports no driver."""

"""What the command line and the dashboard share: the queries of operators, and the wording of their answers."""

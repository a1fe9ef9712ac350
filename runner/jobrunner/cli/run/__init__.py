"""`jobrunner` without a subcommand: starts, supervises and stops runners."""

"""The subcommands of `jobrunner`."""

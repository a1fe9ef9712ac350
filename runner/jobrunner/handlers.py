"""The former import path of the built-in handlers. See aliases.py."""

from jobrunner.aliases import add_submodules

add_submodules(__name__)

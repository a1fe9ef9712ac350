"""The former import path of the virus scanner and its storage. See aliases.py."""

from jobrunner.aliases import add_submodules

add_submodules(__name__)

"""The command `jobrunner`."""

import gc
import sys
from typing import NoReturn

from jobrunner.cli.run.signals import die_of_sigterm_as_pid_1


def main() -> NoReturn:
    """Run the command line, or say how to install it."""
    die_of_sigterm_as_pid_1()
    # Modules live until the exit, so collections during and after the import would scan them in vain.
    gc.disable()
    try:
        from jobrunner.cli.main import main as run
        from jobrunner.cli.main import preload

        preload(sys.argv[1:])
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("jobrunner"):
            raise
        sys.exit(f"jobrunner: {error.name} is not installed: install mdm-jobs again without --no-deps")
    gc.freeze()
    gc.enable()
    run()


if __name__ == "__main__":
    main()

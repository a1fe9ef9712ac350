"""The module that a swarm's runners load. $SWARM_FOLDER holds the plan."""

import os
from pathlib import Path

from chaos.swarm.app import App

jobs = App(Path(os.environ["SWARM_FOLDER"])).jobs

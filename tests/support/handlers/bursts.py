"""A plain and a bulk kind for every extreme of rate and burst, as a limit of their own and as a shared one."""

from dataclasses import dataclass
from itertools import product

from jobrunner import Jobs

jobs = Jobs()
EXTREMES = {"narrow": ("1000/s", 1), "narrowest": ("999999999/s", 1), "wide": ("1/h", 1_000_000)}


@dataclass
class Item:
    n: int = 0


for (extreme, (rate, burst)), scope, form in product(EXTREMES.items(), ("", "_per_tenant"), ("plain", "bulk")):
    name = f"{extreme}{scope}.{form}"
    settings = {f"max_rate{scope}": rate, f"burst{scope}": burst}
    for owner, given in (("own", settings), ("shared", {"shared_limit": jobs.limit(name, **settings)})):
        if form == "bulk":
            jobs.bulk(Item, name=f"{name}.{owner}", **given)(lambda items: None)
        else:
            jobs.handler(f"{name}.{owner}", **given)(lambda n=0: None)

"""A stand-in for a provider of online stores. Each store may make 30 calls in any 10 seconds, and three at once."""

import asyncio
import math
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Annotated

from fastapi import Body, Depends, FastAPI, HTTPException


@dataclass
class Store:
    name: str = ""
    products: dict[str, dict[str, int]] = field(default_factory=lambda: {})
    calls: deque[float] = field(default_factory=lambda: deque([-math.inf], maxlen=30))
    busy: int = 0


app = FastAPI(title="Provider")
stores: defaultdict[str, Store] = defaultdict(Store)


async def admit(store_id: str) -> AsyncIterator[Store]:
    store, now = stores[store_id], time.monotonic()
    too_often = store.calls[0] > now - 10
    store.calls.append(now)  # refused calls count too
    if too_often or store.busy == 3:
        seconds = math.ceil(max(1, store.calls[0] + 10 - now))
        raise HTTPException(429, "too many calls", {"Retry-After": str(seconds)})
    store.busy += 1
    try:
        await asyncio.sleep(0.05)
        yield store
    finally:
        store.busy -= 1


Admitted = Annotated[Store, Depends(admit, scope="function")]


@app.put("/stores/{store_id}")
async def open_store(store: Admitted, name: Annotated[str, Body(embed=True)]):
    store.name = name


@app.put("/stores/{store_id}/products/{sku}")
async def save_product(store: Admitted, sku: str, cents: Annotated[int, Body()], version: Annotated[int, Body()]):
    if sku not in store.products or store.products[sku]["version"] < version:
        store.products[sku] = {"cents": cents, "version": version, "stock": 100}
    return store.products[sku]


@app.get("/stores/{store_id}/products")
async def list_products(store: Admitted):
    return store.products

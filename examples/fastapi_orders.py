"""A FastAPI application that accepts orders over HTTP and packs them in the background.

    pip install . fastapi uvicorn
    BROKER_URL=amqp://guest:guest@localhost/ uvicorn --app-dir examples fastapi_orders:app
    curl -X PUT 'localhost:8000/orders/7?what=tea'
    curl localhost:8000/orders

An order is accepted when the broker has confirmed it. It is packed exactly once, even if the
application or the broker restarts, because packed orders are recorded in the SQLite file PACKED.
"""

# mypy: disable-error-code="untyped-decorator"
# pyright: reportMissingImports=false

from __future__ import annotations

import os
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

from fastapi import FastAPI

from minibroker_client import aio

URL = os.environ.get("BROKER_URL", "amqp://localhost/")
PACKED = os.environ.get("PACKED", "packed.db")
PREFETCH = 10


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Keep the database and the broker connection open while the application runs."""
    with closing(sqlite3.connect(PACKED, isolation_level=None)) as packed:
        packed.execute("CREATE TABLE IF NOT EXISTS packed (number INTEGER PRIMARY KEY, what TEXT)")

        async def pack(message: aio.IncomingMessage) -> None:
            async with message.process():
                order = message.payload
                row = (order["number"], order["what"])  # an order may be redelivered
                packed.execute("INSERT OR IGNORE INTO packed VALUES (?, ?)", row)

        async with aio.connect(URL, recover=True) as connection:
            channel = await connection.channel()
            await channel.qos(PREFETCH)
            orders = await channel.declare_queue("orders", durable=True)
            await orders.consume(pack)
            app.state.packed = packed
            app.state.producer = await connection.producer(routing_key=orders.name)
            yield


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{number}", status_code=202)
async def order(number: int, what: str) -> None:
    """Accept an order."""
    await app.state.producer.publish({"number": number, "what": what})


@app.get("/orders")
async def orders() -> dict[int, str]:
    """Return the packed orders by order number."""
    return dict(app.state.packed.execute("SELECT number, what FROM packed"))

"""A small order service. Start a cluster with `highwater cluster up`, and run:

    python orders.py 127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094

Concurrent tasks publish orders. Workers of a queue ship them, and an order without an address becomes a dead letter. A
consumer group keeps each customer's total, and counts each order exactly once, also if it is killed and restarted.
"""

import argparse
import asyncio
import json

from highwater_client import AsyncClient, AsyncJob, Partition, Reject

CUSTOMERS = ["ada", "grace", "linus"]


async def set_up(client: AsyncClient) -> None:
    await client.create_topic("orders", partitions=3)
    await client.create_topic("shipments")
    await client.create_topic("totals", configs={"cleanup.policy": "compact"})
    await client.create_queue("shipping", "orders", attempts=3, backoff="100ms")


async def place_order(client: AsyncClient, number: int) -> None:
    """Does what a web handler would do. The client merges concurrent calls into one request."""
    customer = CUSTOMERS[number % len(CUSTOMERS)]
    order = {"number": number, "cents": 100 * number, "address": "" if number % 10 == 0 else "1 Main Street"}
    await client.publish("orders", json.dumps(order), key=customer)


async def ship_orders(client: AsyncClient, idle_timeout: str) -> None:
    """A job runs at least once, so a shipment has its order's number as the key, by which readers notice a repeat."""

    async def ship(job: AsyncJob) -> None:
        order = json.loads(job.record.value or b"")
        if not order["address"]:
            raise Reject(f"order {order['number']} has no address")
        await client.publish("shipments", order["address"], key=str(order["number"]))

    await client.work("shipping", "orders", prefetch=32, idle_timeout=idle_timeout).run(ship, concurrency=8)


async def read_totals(client: AsyncClient) -> dict[str, int]:
    return {(record.key or b"").decode(): int(record.value or 0) async for record in client.read("totals")}


async def keep_totals(client: AsyncClient, idle_timeout: str) -> None:
    """All orders of a customer are in one partition, so only one member of the group changes that customer's total."""
    totals: dict[str, int] = {}

    async def load(_: list[Partition]) -> None:
        totals.clear()
        totals.update(await read_totals(client))

    async for transaction in client.process("accounting", "orders", on_assigned=load, idle_timeout=idle_timeout):
        for record in transaction.records:
            customer = (record.key or b"").decode()
            totals[customer] = totals.get(customer, 0) + json.loads(record.value or b"")["cents"]
            transaction.publish("totals", str(totals[customer]), key=customer)


async def main() -> None:
    parser = argparse.ArgumentParser(description="A small order service")
    parser.add_argument("brokers", help="HOST:PORT, separated by commas")
    parser.add_argument("--orders", type=int, default=100, help="the number of orders to place")
    parser.add_argument("--idle-timeout", default="5s", help="exit after this long without an order")
    options = parser.parse_args()
    async with AsyncClient(options.brokers, client_id="order-service") as client:
        await set_up(client)
        await asyncio.gather(
            ship_orders(client, options.idle_timeout),
            keep_totals(client, options.idle_timeout),
            *(place_order(client, number) for number in range(1, options.orders + 1)),
        )
        print("totals:", dict(sorted((await read_totals(client)).items())))
        print("dead letters:", (await client.describe_queue("shipping")).dead_letters)


if __name__ == "__main__":
    asyncio.run(main())

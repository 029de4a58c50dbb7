"""Runs one test with both styles of the Python client, and runs programs that use the client."""

import asyncio
import contextlib
import functools
import inspect
import os
import subprocess
import sys
import threading

from generated import highwater_client
from links import spawn


@functools.cache
def event_loop():
    loop = asyncio.new_event_loop()
    spawn(loop.run_forever)
    return loop


def on_event_loop(function, *arguments, **options):
    """Calls a function on the event loop, and awaits its result if that is a coroutine."""

    async def call():
        result = function(*arguments, **options)
        return await result if inspect.iscoroutine(result) else result

    result = asyncio.run_coroutine_threadsafe(call(), event_loop()).result()
    return Awaited(result) if type(result).__name__.startswith("Async") else result


class Awaited:
    """Gives an object of `AsyncClient` the interface of its counterpart in `Client`."""

    def __init__(self, wrapped):
        self.wrapped = wrapped

    def __getattr__(self, name):
        found = getattr(self.wrapped, name)
        return functools.partial(on_event_loop, found) if inspect.ismethod(found) else found

    def __iter__(self):
        items, end, thread = aiter(self.wrapped), object(), threading.get_ident()

        async def next_item():
            return await anext(items, end)

        try:
            while (item := on_event_loop(next_item)) is not end:
                yield item
        finally:
            # The garbage collector can get here on the event loop's own thread.
            if threading.get_ident() == thread:
                on_event_loop(items.aclose)


STYLES = {
    "threads": highwater_client.Client,
    "asyncio": lambda *arguments, **options: Awaited(highwater_client.AsyncClient(*arguments, **options)),
}


def numbers(records):
    return [int(record.value) for record in records]


def fill(client, topic, count, partitions=1, padding=0):
    """Creates a topic with the numbers below `count`, which go to the partitions in turn."""
    with highwater_client.Client(client._brokers._addresses) as filler:
        filler.create_topic(topic, partitions)
        for number in range(count):
            filler.send(topic, str(number).ljust(padding), partition=number % partitions)


@contextlib.contextmanager
def program(code, *arguments, **options):
    """Runs Python code that can import the client. Kills it at the end of the block."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", f"import generated\n{code}", *arguments]
    with subprocess.Popen(command, env=environment, **options) as process:
        try:
            yield process
        finally:
            process.kill()

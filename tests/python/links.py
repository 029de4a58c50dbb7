"""A network link with a delay and a bandwidth, which can be cut, as a TCP proxy on loopback."""

import contextlib
import queue
import socket
import threading
import time


def spawn(work, *arguments):
    """Runs `work` on a thread that ends with the process."""
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


class Link:
    """Forwards connections to `address` on to a port. Its window has no limit, so a real link is never faster."""

    def __init__(self, port):
        self.round_trip_s, self.bytes_per_s = 0, float("inf")
        # While this is not set, nothing arrives, not even the end of a connection.
        self.is_up = threading.Event()
        self.is_up.set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        spawn(self.accept, port)

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)

    def accept(self, port):
        with contextlib.suppress(OSError), self.listener:
            while near := self.listener.accept()[0]:
                with contextlib.suppress(ConnectionRefusedError):
                    far = socket.create_connection(("127.0.0.1", port))
                    for source, sink in (near, far), (far, near):
                        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                        in_flight = queue.SimpleQueue()
                        spawn(self.take, source, in_flight)
                        spawn(self.deliver, in_flight, sink)
                    continue
                near.close()

    def take(self, source, in_flight):
        busy_until = 0
        with contextlib.suppress(OSError):
            while data := source.recv(int(min(1 << 20, self.bytes_per_s / 100))):
                busy_until = max(busy_until, time.monotonic()) + len(data) / self.bytes_per_s
                in_flight.put((busy_until + self.round_trip_s / 2, data))
        in_flight.put(None)

    def deliver(self, in_flight, sink):
        with contextlib.suppress(OSError):
            for arrival, data in iter(in_flight.get, None):
                time.sleep(max(0, arrival - time.monotonic()))
                self.is_up.wait()
                sink.sendall(data)
            self.is_up.wait()
            sink.shutdown(socket.SHUT_WR)

"""Measures how long a read takes that no cache can serve.

Each position touches another connection and another device, so the brokers need many such reads.
A busy host makes them slower, and that does not show as steal time.
"""

import time

BUFFER_BYTES = 64 << 20
# So few bytes stay in the first cache.
CACHED_BYTES = 4 << 10
# These take about two milliseconds.
READS = 2000
# With these, `place * MULTIPLIER + STEP` visits each place of a buffer once, in no simple order.
MULTIPLIER, STEP = 1_664_525, 1


class MemoryLatency:
    def __init__(self) -> None:
        # Zeros would all be read from one page.
        self.buffer = bytes([STEP]) * BUFFER_BYTES
        self.place = 0

    def nanoseconds(self) -> float:
        """The time of one read now, without that of the interpreter."""
        interpreter_ns, _ = self.read_from(0, CACHED_BYTES)
        whole_ns, self.place = self.read_from(self.place, BUFFER_BYTES)
        return max(0, whole_ns - interpreter_ns) / READS

    def read_from(self, place: int, size: int) -> tuple[int, int]:
        """Returns the CPU time of the reads, and the next place. Each read needs the one before."""
        buffer, begun = self.buffer, time.thread_time_ns()
        for _ in range(READS):
            place = (place * MULTIPLIER + buffer[place]) % size
        return time.thread_time_ns() - begun, place

"""The parts of `bench/fleet-day`."""

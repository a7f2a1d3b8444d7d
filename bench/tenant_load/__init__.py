"""The parts of `bench/tenants`."""

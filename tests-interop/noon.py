"""A time zone for tests whose results depend on the day."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

# It is about noon in this zone, so no day ends during a test or in the hours before it.
NOON_ZONE = ZoneInfo(f"Etc/GMT{datetime.now(UTC).hour - 12:+}")

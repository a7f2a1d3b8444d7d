-- Sums by period, for a device or for a fence. A public interface, as the tables of the migrations.
create table figures (
    starts        timestamptz not null,
    ends          timestamptz not null,
    region        text        not null,
    shard         text        not null,
    device        text,                 -- null in the figures of a fence
    fence_id      text,                 -- null in the figures of a device
    distance_m    double precision,
    moving_s      bigint,
    stopped_s     bigint,
    speed_max_mps double precision,
    entries       bigint,
    exits         bigint,
    stay_s        bigint,
    devices       bigint,
    heard_until   timestamptz,
    revision      bigint      not null
);
create unique index on figures (device, starts, region, shard) where device is not null;
create unique index on figures (fence_id, starts, region, shard) where fence_id is not null;
create index on figures (starts desc);
-- Without it, logical replication forbids updates: the table has no primary key.
alter table figures replica identity full;

-- The changes that late positions have made to `alerts`. A public interface, as the tables of the
-- migrations. The sink reads it, so that an alert that comes again stays corrected.
create table corrections (
    received timestamptz not null, -- time at which the broker made the correction
    device   text        not null,
    region   text        not null,
    corrects text,                 -- event_id of the wrong alert; null if an alert was missed
    alert    jsonb,                -- the right alert; null if there should have been none
    before   jsonb,                -- the wrong alert
    event_id text        not null,
    shard    text        not null,
    "offset" bigint      not null,
    alert_id text generated always as (coalesce(corrects, event_id)) stored,
    unique (device, alert_id, event_id)
);
create index on corrections (received desc);

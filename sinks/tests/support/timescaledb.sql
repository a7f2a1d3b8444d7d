-- Stands for the TimescaleDB extension where that is not installed: its policies are rows of a
-- table, with the limits that the extension enforces. Tables stay as they are.
insert into pg_extension (oid, extname, extowner, extnamespace, extrelocatable, extversion)
    select 99999, 'timescaledb', extowner, extnamespace, false, '0' from pg_extension limit 1;

create schema timescaledb_information;
create table timescaledb_information.jobs (
    job_id            serial,
    proc_name         name,
    config            jsonb,
    schedule_interval interval not null default '12 hours',
    hypertable_schema name     not null default 'public',
    hypertable_name   name
);
-- The view compression_settings is missing, as it will be in the extension. PostgreSQL itself
-- refuses the parameters that enable compression, so the tables begin with it.
create table timescaledb_information.hypertables (
    hypertable_schema   name,
    hypertable_name     name,
    compression_enabled boolean not null default true
);
create view timescaledb_information.continuous_aggregates as
    select 'public'::name as view_schema, 'positions_hourly'::name as view_name,
        '_materialized_hypertable_3'::name as materialization_hypertable_name;

create function create_hypertable(t regclass, name, chunk_time_interval interval) returns void language sql as
    $$ insert into timescaledb_information.hypertables values ('public', t::text) $$;

create function new_job(kind name, t regclass, config jsonb) returns void language sql as
    $$ insert into timescaledb_information.jobs (proc_name, config, hypertable_name) values (kind, config, t::text) $$;
create function remove_job(kind name, t regclass) returns void language sql as
    $$ delete from timescaledb_information.jobs where proc_name = kind and hypertable_name = t::text $$;
create function alter_job(job integer, config jsonb) returns void language sql as
    $$ update timescaledb_information.jobs set config = alter_job.config where job_id = job $$;

create function add_retention_policy(t regclass, drop_after interval) returns void language sql as
    $$ select new_job('policy_retention', t, jsonb_build_object('drop_after', drop_after)) $$;
create function remove_retention_policy(t regclass) returns void language sql as
    $$ select remove_job('policy_retention', t) $$;
create function add_compression_policy(t regclass, compress_after interval) returns void language sql as
    $$ select new_job('policy_compression', t, jsonb_build_object('compress_after', compress_after)) $$;
create function remove_compression_policy(t regclass) returns void language sql as
    $$ select remove_job('policy_compression', t) $$;
create function add_continuous_aggregate_policy(t regclass, start_offset interval, end_offset interval, schedule_interval interval)
    returns void language plpgsql as $$ begin
        if start_offset < end_offset + interval '2 hours' then
            raise 'policy refresh window too small';
        end if;
        perform new_job('policy_refresh_continuous_aggregate', t,
            jsonb_build_object('start_offset', start_offset, 'end_offset', end_offset));
    end $$;
create function remove_continuous_aggregate_policy(t regclass) returns void language sql as
    $$ select remove_job('policy_refresh_continuous_aggregate', t) $$;

create table positions_hourly (hour timestamptz, reports bigint);
comment on table positions_hourly is 'a table in the place of the continuous aggregate';

-- Drops old rows, and then computes the hours again that the refresh policy covers, as the jobs of
-- the extension do.
create function run_jobs() returns void language plpgsql as $$ declare
        dropped interval := (select config->>'drop_after' from timescaledb_information.jobs
            where proc_name = 'policy_retention' and hypertable_name = 'positions');
        refresh jsonb := (select config from timescaledb_information.jobs
            where proc_name = 'policy_refresh_continuous_aggregate');
        from_hour timestamptz := date_trunc('hour', now() - (refresh->>'start_offset')::interval) + interval '1 hour';
        to_hour timestamptz := date_trunc('hour', now() - (refresh->>'end_offset')::interval);
    begin
        delete from positions where time < date_trunc('day', now() - dropped);
        delete from positions_hourly where hour >= from_hour and hour < to_hour;
        insert into positions_hourly select date_trunc('hour', time), count(*) from positions
            where time >= from_hour and time < to_hour group by 1;
    end $$;

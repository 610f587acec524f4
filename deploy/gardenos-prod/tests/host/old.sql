-- The old server: databases with objects that a migration could easily lose.
-- As in Supabase, the bootstrap superuser is supabase_admin, who runs this file, and postgres is no superuser.
create role postgres login createrole createdb;
create role crm_owner login password 'of-the-old-server-0123456789';
create role "crm readers" nologin;
grant pg_read_all_settings to crm_owner;
create table public.in_postgres(n int primary key, t text);
insert into public.in_postgres select i, repeat('ä', i % 50) from generate_series(1, 500) i;
create extension "uuid-ossp" schema public;
create table public.ids(id uuid primary key default public.uuid_generate_v4(), at timestamptz default now());
insert into public.ids default values;
grant usage on schema public to "crm readers";

create database _supabase;
create database crm owner crm_owner;
alter database crm set work_mem = '8MB';
\connect crm
set role crm_owner;
create schema sales;
create type sales.state as enum ('new', 'paid');
create table sales.customers(id bigint generated always as identity primary key, name text not null, born date,
    tags text[], about jsonb, photo bytea, weight double precision);
insert into sales.customers(name, born, tags, about, photo, weight)
    select 'name ' || i, date '1950-01-01' + i, array['a', 'b' || i], jsonb_build_object('n', i), decode(md5(i::text), 'hex'), i / 7.0
    from generate_series(1, 20000) i;
create table sales.orders(id bigserial, customer bigint references sales.customers, at timestamptz not null,
    state sales.state not null default 'new') partition by range (at);
create table sales.orders_2025 partition of sales.orders for values from ('2025-01-01') to ('2026-01-01');
create table sales.orders_2026 partition of sales.orders for values from ('2026-01-01') to ('2027-01-01');
insert into sales.orders(customer, at) select i, timestamptz '2025-06-01' + i * interval '20 minutes' from generate_series(1, 20000) i;
create materialized view sales.per_year as select date_trunc('year', at) as year, count(*) from sales.orders group by 1;
alter table sales.customers enable row level security;
create policy readers on sales.customers for select to "crm readers" using (id % 2 = 0);
grant usage on schema sales to "crm readers";
grant select on sales.customers to "crm readers";
create function sales.touch() returns trigger language plpgsql as $$ begin new.name := trim(new.name); return new; end $$;
create trigger touch before insert on sales.customers for each row execute function sales.touch();
create table sales.writes(n bigserial primary key, who text not null);
reset role;
-- An old Supabase in the same database.
create role supabase_storage_admin;
create role supabase_auth_admin;
create schema extensions;
create extension pgjwt schema extensions;
create extension pgcrypto schema extensions;
grant execute on function extensions.sign(json, text) to crm_owner;
-- Like the vault's decrypted_secrets, these views are dumped but depend on the extension.
create view public.signed as select extensions.sign('{}', 'a') as token;
create view public."signed again" as select token from public.signed;
comment on view public.signed is 'needs the extension';
comment on column public.signed.token is 'so does this';
grant select on public."signed again" to crm_owner;
-- Custom settings of the API roles, which also exist on the new servers.
create role authenticated;
create role authenticator noinherit;
grant "crm readers" to authenticated;
alter role authenticated set statement_timeout = '42s';
alter role authenticator set pgrst.db_pre_request = 'sales.check_request';
alter role authenticator set pgrst.jwt_secret = 'of-the-old-server';
alter role authenticator set session_preload_libraries = safeupdate;
create schema auth authorization supabase_auth_admin;
create schema storage authorization supabase_storage_admin;
create table auth.users(id uuid primary key, aud text, role text, email text, encrypted_password text, email_confirmed_at timestamptz,
    confirmation_token text, created_at timestamptz, raw_app_meta_data jsonb, raw_user_meta_data jsonb);
create table auth.refresh_tokens(id bigserial primary key, token text unique, user_id text, revoked boolean);
alter table auth.users owner to supabase_auth_admin;
alter table auth.refresh_tokens owner to supabase_auth_admin;
insert into auth.users(id, email, encrypted_password, email_confirmed_at, created_at)
    values ('00000000-0000-0000-0000-000000000001', 'of-old@example.org', extensions.crypt('of-old-0123456789', extensions.gen_salt('bf')), now(), now());
create table storage.buckets(id text primary key, name text not null, owner uuid, public boolean default false);
create table storage.objects(id uuid primary key default gen_random_uuid(), bucket_id text references storage.buckets, name text, owner_id text,
    version text, metadata jsonb, created_at timestamptz default now(), unique (bucket_id, name));
create table storage.migrations(id int primary key, name text not null);
insert into storage.migrations values (69, 'last-of-1.74');
alter table storage.migrations owner to supabase_storage_admin;
alter table storage.buckets owner to supabase_storage_admin;
alter table storage.objects owner to supabase_storage_admin;
insert into storage.buckets(id, name, public) values ('pictures', 'pictures', true);
insert into storage.objects(bucket_id, name, version) values ('pictures', 'garden.png', 'version');
create schema supabase_functions;
create function supabase_functions.http_request() returns trigger language plpgsql as $$ begin return new; end $$;
create trigger tell after insert on sales.writes for each row execute function supabase_functions.http_request('http://localhost/told');
create table public.salaries as select 1 as n;
-- Its owner has closed the schema public to requests without a user, and lets users only read new tables.
create role anon;
revoke usage on schema public from public;
grant usage on schema public to authenticated;
alter default privileges for role postgres in schema public grant select on tables to authenticated;
select lo_from_bytea(0, decode(repeat('ab', 5000), 'hex')) as one \gset
select setval('sales.writes_n_seq', 1000);
-- Objects with the same names as the stack's own, and other definitions.
grant usage on schema auth, storage to anon, authenticated;
set client_min_messages = error;
create publication supabase_realtime for all tables;
create function auth.uid() returns uuid language sql stable as $$
    select coalesce(nullif(current_setting('crm.acting_user', true), ''), nullif(current_setting('request.jwt.claims', true), '')::jsonb ->> 'sub')::uuid $$;
alter function auth.uid() owner to supabase_auth_admin;
create role supabase_read_only_user login bypassrls password 'of-the-reader-0123456789';
create schema pgbouncer;
alter role crm_owner in database crm set lock_timeout = '7s';
revoke temporary on database crm from public;
-- Privileges on members of extensions. PostgreSQL 17 has pg_stat_statements_reset with other arguments.
create extension pg_stat_statements schema extensions;
grant execute on all functions in schema extensions to crm_owner with grant option;
revoke execute on function extensions.gen_random_bytes from public;
-- Like pgsodium, the omitted extension owns a schema with default privileges.
create schema masks;
alter extension pgjwt add schema masks;
alter default privileges in schema masks grant all on tables to crm_owner;
-- Like pg_net, it has a domain with a constraint, and a function that one of the application's triggers calls.
create domain masks.method as text check (value in ('get', 'post'));
create function masks.http_post() returns int language sql as 'select 1';
alter extension pgjwt add domain masks.method;
alter extension pgjwt add function masks.http_post;
-- Like wrappers, it has the functions of a foreign data wrapper.
create function masks.validate(text[], oid) returns void language plpgsql as 'begin end';
alter extension pgjwt add function masks.validate;
create foreign data wrapper payments validator masks.validate;
create server "Payments" foreign data wrapper payments options (api_key 'of-the-provider');
create user mapping for crm_owner server "Payments";
create foreign table sales.payments(id text) server "Payments";
create view sales.paid as select id from sales.payments;
comment on foreign table sales.payments is 'at the provider';
grant usage on foreign server "Payments" to crm_owner;
grant select on sales.payments to crm_owner;
-- Like the vault, it has a table to which one of the application's refers.
create table masks.secrets(id int primary key);
alter extension pgjwt add table masks.secrets;
create table sales.logins(secret int references masks.secrets);
create table sales.leads(n int);
create function sales.announce() returns trigger language plpgsql as $$ begin perform masks.http_post(); return new; end $$;
create trigger announce after insert on sales.leads for each row execute function sales.announce();
-- PostgreSQL prints these differently after a restore, or in a later version.
create table sales.notes(kind varchar(9) check (kind in ('call', 'visit')), n int check (n between 1 and 9 and n <> 5), json json);
create function sales.label(n int) returns text language sql immutable as $$ select 'No. ' || n::text $$;
create table sales.invoices(n int primary key, label text generated always as (sales.label(n)) stored);
insert into sales.invoices values (1);
create view sales.calls as select kind, n from sales.notes where kind = 'call' union all select 'none', 0;

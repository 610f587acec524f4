# shellcheck shell=bash
# Checks of deploy/gardenos-prod/test that need no container: the versions of Supabase's services against the migrations in
# the database, their dropped settings, and Storage's delayed deletions. Sourced.
# shellcheck disable=SC2154,SC2016,SC2317,SC2034 # set by the test; for the inner shells; for the functions of the host

versions_checks() {
    local check
    pins_are_listed
    deletions_are_delayed
    smoke_needs_the_delay
    comparisons_come_first
    new_database_has_no_migrations
    issuer_is_copied
    dropped_settings_are_named
    chmod 711 "$work"
    for check in later_tables_are_refused undo_needs_a_working_storage update_asks_and_backs_up; do
        between_servers "$check" &
        wait $! || die "$check has failed"
    done
    echo "    no service gets the tables of a later version, and no deletion or setting goes unnoticed"
}

pins_are_listed() {
    on_mock_host 'here=$stack/host; touch "$settings"; for log in "${migration_logs[@]}"; do
        [[ $log == *" $(version_of "$(wanted_image "${log%% *}")")="* ]] || die "host/versions.sh lacks the last migration of $(wanted_image "${log%% *}")"; done'
}

deletions_are_delayed() {
    install_missing nodejs=/usr/bin/node
    FILE_STORAGE_BACKEND_PATH=$(mktemp -d -p "$work") GLOBAL_S3_BUCKET=bucket TENANT_ID=tenant node "$stack/tests/deletions.cjs"
}

# smoke_overwrites keep|delete|unrecorded: runs that part of the smoke test against a Storage that treats the old file so.
smoke_overwrites() {
    mkdir -p "$work/exec"
    printf '#!/bin/sh\nshift 2; exec "$@"\n' | install /dev/stdin "$work/exec/docker"
    PATH=$work/exec:$PATH FILE_STORAGE_BACKEND_PATH=$(mktemp -d -p "$work") GLOBAL_S3_BUCKET=b TENANT_ID=t STORAGE_S3_ENDPOINT='' \
        POSTGRES_DB='' PGRST_DB_SCHEMAS='' JWT_SECRET=x /usr/bin/python3 -B - "$stack/scripts" "$1" <<'PYTHON'
import argparse, os, pathlib, sys
sys.path.insert(0, sys.argv[1])
import smoke
os.chdir(os.environ["FILE_STORAGE_BACKEND_PATH"])
for name in ["b/t/gardenos-smoke/image.png/old"] * (sys.argv[2] != "delete") + ["deletions/1"] * (sys.argv[2] != "unrecorded"):
    pathlib.Path(name).parent.mkdir(parents=True)
    pathlib.Path(name).write_text("old")
test = smoke.Smoke(argparse.Namespace(storage="storage"))
test.sql, test.request = lambda _: "old", lambda *_, **__: None
smoke.passes("storage", lambda: test.check_overwrite("") or "passes", 0)
PYTHON
}

smoke_needs_the_delay() {
    reports 'storage: passes' smoke_overwrites keep
    reports 'storage FAILED: the deletions' smoke_overwrites delete
    reports 'storage FAILED: the deletions' smoke_overwrites unrecorded
}

# called COMMAND FUNCTION...: runs it on a mock host on which these functions only print their names.
called() {
    asked 'for name in '"${*:2}"'; do eval "$name() { echo $name; }"; done; mkdir "$previous"; touch "$previous/containers"; '"$1"
}

comparisons_come_first() {
    reports check_versions called 'bad=1; check' check_{settings,system,mode,old,versions,signups,extensions,files,rolled_back,memory,disk,ports} detect old_admin
    reports check_previous_storage called 'bad=1; check_undo' check_previous_storage
    reports ask_about_migration called questions ask_about_{backups,sign_ups,new_tables,migration,unlogged}
    reports $'back_up_before_migration\nsay\nup' called step_supabase supabase_services copy_files back_up_before_migration say up until_true
}

new_database_has_no_migrations() {
    local name
    for name in shop cr crm2; do
        reports '[bad=0]' on_mock_host 'WITHOUT_SUPABASE=no; old_databases() { printf "%s\n" crm postgres; }; old_sql() { return 2; }
            echo POSTGRES_DB='"$name"' >"$settings"; check_versions; echo "[bad=$bad]"'
    done
}

issuer_is_copied() {
    local issuer
    for issuer in https://api.example.org/auth/v1 http://localhost:8000/auth/v1 supabase; do
        reports "GOTRUE_JWT_ISSUER='$issuer'" on_mock_host 'docker() { printf "%s\0" GOTRUE_JWT_ISSUER='"$issuer"'; }
            touch "$settings"; copy_service_settings "$var/auth.env"; cat "$var/auth.env"'
    done
}

# dropped CONTAINER VARIABLE...: that container is the only old one. Its image sets PATH.
dropped() {
    CONTAINER=$1 VARIABLES=${*:2} on_mock_host 'here=$stack/host; echo COMPOSE_PROFILES=supabase >"$settings"
        docker() {
            case $* in
                image*) printf "%s\0" PATH=/bin ;;
                *.Image*" $CONTAINER") echo id ;;
                *" $CONTAINER") printf "%s\0" PATH=/bin $VARIABLES ;;
                *) return 1 ;;
            esac
        }
        read_old_services; echo "[$(dropped_settings)]"'
}

dropped_settings_are_named() {
    local value
    reports '[]' dropped supabase-auth GOTRUE_{JWT_{AUD=authenticated,ISSUER=i,SECRET=s,EXP=60,KEYS=[]},DB_DATABASE_URL=u,MFA_TOTP_ENROLL_ENABLED=true} API_EXTERNAL_URL=u EMPTY=
    reports ': GOTRUE_JWT_ADMIN_ROLES, GOTRUE_JWT_AUD]' dropped supabase-auth GOTRUE_JWT_{AUD=shop,ADMIN_ROLES=staff}
    reports ': PGRST_OPENAPI_MODE]' dropped supabase-rest PGRST_{DB_SCHEMAS=sales,DB_ANON_ROLE=anon,OPENAPI_MODE=disabled}
    reports ': TENANT_MAX_CONCURRENT_USERS]' dropped realtime-dev.supabase-realtime DB_HOST=db SEED_SELF_HOST=true TENANT_MAX_CONCURRENT_USERS=900
    reports ': WEBHOOK_API_KEY]' dropped supabase-storage FILE_SIZE_LIMIT=1 TENANT_ID=stub WEBHOOK_API_KEY=secret
    reports ': IMGPROXY_MAX_SRC_RESOLUTION]' dropped supabase-imgproxy IMGPROXY_{BIND=:5001,MAX_SRC_RESOLUTION=50}
    # A line of a value must not be taken for a line of the Compose file.
    for value in $'key\n' $'first\n\nlast' $'key\nservices:'; do
        VALUE=$value reports '[dropped]' on_mock_host 'here=$stack/host; is_kept PRIVATE_KEY "$VALUE" || echo "[dropped]"'
    done
}

# with_host: the functions of the host between the local servers. `images` has the image of each existing container.
with_host() {
    local file
    # shellcheck source=/dev/null
    for file in check release undo questions settings versions; do source "$project/deploy/gardenos-prod/host/$file.sh"; done
    here=$project/deploy/gardenos-prod/host received=$work MODE=deploy WITHOUT_OLD=no WITHOUT_SUPABASE=no YES=no
    declare -gA images=()
    image_of() { echo "${images[$1]:-}"; }
    leader() { echo new; }
    in_use() { :; }
    echo COMPOSE_PROFILES=supabase >"$settings"
}

# outcome COMMAND: prints its output, its questions, and whether it has failed the check.
outcome() {
    : >"$received/questions"
    "$1" 2>&1
    echo "[$(cat "$received/questions")] bad=$bad"
}

is_silent() { [ "$(outcome "$1")" = '[] bad=0' ] || die "$1 objects: $(outcome "$1")"; }

later_tables_are_refused() {
    local pair
    with_host
    is_silent check_versions
    in_old postgres "create schema auth; create schema storage; create schema realtime; create schema _realtime;
        create table auth.schema_migrations as select unnest('{00,20261030120000}'::varchar[]) as version;
        create table storage.migrations as select generate_series(0, 79) as id;
        create table realtime.schema_migrations as select 20261009120000 as version;
        create table _realtime.schema_migrations as select 20260805000000 as version"
    is_silent check_versions
    for pair in auth.schema_migrations=AUTH {,_}realtime.schema_migrations=REALTIME; do
        in_old postgres "insert into ${pair%=*} values (20261101000000)"
        reports "set ${pair#*=}_IMAGE" outcome check_versions
        reports 'bad=1' outcome check_versions
        in_old postgres "delete from ${pair%=*} where version::text = '20261101000000'"
    done
    set_setting STORAGE_IMAGE supabase/storage-api:v1.74.0
    reports 'has migration 79, and supabase/storage-api:v1.74.0 ends at 69' outcome check_versions
    in_old postgres 'insert into storage.migrations values (100)'
    images[supabase-storage]=supabase/storage-api:v1.112.57
    set_setting STORAGE_IMAGE ''
    reports 'set STORAGE_IMAGE to supabase/storage-api:v1.112.57' outcome check_versions
    set_setting STORAGE_IMAGE supabase/storage-api:v1.96.0
    reports 'bad=1' outcome check_versions
    set_setting STORAGE_IMAGE mirror.example.org:5000/storage-api:v1.112.57@sha256:0
    is_silent check_versions
    set_setting STORAGE_IMAGE own/storage:latest
    reports $'NAME:v1.2.3-own\n[] bad=1' outcome check_versions
    images[supabase-storage]=own/storage:latest
    is_silent check_versions
    set_setting STORAGE_IMAGE own/storage:v1.112.57-own
    reports 'CONFIRMED yes - Does own/storage:v1.112.57-own have migration 100' outcome check_versions
    MODE=rehearse reports $'--rehearse\n[] bad=0' outcome check_versions
    in_old postgres 'delete from storage.migrations where id = 100'
    is_silent check_versions
    in_old postgres 'insert into storage.migrations values (100)'
    set_setting STORAGE_IMAGE ''
    WITHOUT_SUPABASE=yes is_silent check_versions
    set_setting COMPOSE_PROFILES etcd3
    reports 'bad=1' outcome check_versions
    set_setting COMPOSE_PROFILES auth,rest
    is_silent check_versions
    in_old postgres 'alter table auth.schema_migrations rename version to other'
    reports 'cannot be read' outcome check_versions
}

undo_needs_a_working_storage() {
    local image
    with_host
    mkdir "$previous"
    in_new postgres "create table storage.migrations as select 'objects-delete-marker-index' as name"
    stored_formats >"$previous/formats"
    images[gardenos-storage-prod]=supabase/storage-api:v1.89.12
    echo 'storage supabase/storage-api:v1.74.0 id' >"$previous/containers"
    is_silent check_previous_storage
    in_new postgres "insert into storage.migrations values ('drop-bucketid-objname-index')"
    for image in supabase/storage-api:v1.{74.0,9.1} own/storage:latest; do
        echo "storage $image id" >"$previous/containers"
        reports "$image cannot store files" outcome check_previous_storage
        reports 'bad=1' outcome check_previous_storage
    done
    echo 'storage supabase/storage-api:v1.77.0 id' >"$previous/containers"
    is_silent check_previous_storage
    # An update that has broken the nodes has not reached Storage, and must be undone without the database.
    leader() { :; }
    echo 'storage supabase/storage-api:v1.74.0 id' >"$previous/containers"
    PGHOST=$work/none reports 'bad=1' outcome check_previous_storage
    images[gardenos-storage-prod]=supabase/storage-api:v1.74.0
    PGHOST=$work/none is_silent check_previous_storage
}

update_asks_and_backs_up() {
    with_host
    rm "$stack/scripts"
    mkdir "$stack/scripts"
    printf '#!/bin/sh\necho "$1" >>"%s"; exit "${FAIL:-0}"\n' "$work/backups" | install /dev/stdin "$stack/scripts/backup"
    # shellcheck source=/dev/null
    source <(grep '^logged()' "$here/stack.sh")
    is_silent ask_about_migration
    in_new postgres "create table storage.migrations as select 'objects-delete-marker-index' as name"
    images[gardenos-storage-prod]=supabase/storage-api:v1.74.0
    reports 'CONFIRMED yes - ' outcome ask_about_migration
    PGHOST=$work/none reports 'CONFIRMED yes - ' outcome ask_about_migration
    YES=yes reports $'first\n[] bad=0' outcome ask_about_migration
    ! (FAIL=1 back_up_before_migration) 2>/dev/null || die "Storage is updated without a backup"
    reports 'restore-cluster --time' back_up_before_migration
    MODE=undo is_silent back_up_before_migration
    [ "$(uniq "$work/backups")" = diff ] || die "no backup was made"
    set_setting STORAGE_IMAGE supabase/storage-api:v1.74.0
    is_silent ask_about_migration
    set_setting STORAGE_IMAGE ''
    in_new postgres "insert into storage.migrations values ('drop-bucketid-objname-index')"
    is_silent ask_about_migration
    is_silent back_up_before_migration
}

# shellcheck shell=bash
# An S3 server for the tests. Sourced by lib.sh.
# shellcheck disable=SC2154 # work and cache are set by the test

s3=garden-s3-$$

# start_s3 CA_DIRECTORY [DOCKER OPTIONS]: runs moto. HAProxy terminates TLS, because pgBackRest rejects the way moto
# closes TLS connections.
start_s3() {
    local address certs=$work/s3-certs
    if [ ! -x "$cache/s3/bin/moto_server" ]; then
        # Install for the base image's Python version, not the local one.
        "$cache/bin/pip" --disable-pip-version-check --quiet install --target "$cache/s3" --python-version 3.11 --only-binary=:all: \
            'moto[s3]==5.2.5' flask flask-cors
    fi
    printf 'FROM debian:bookworm-slim\nRUN apt-get update && apt-get install -y --no-install-recommends curl haproxy python3\n' |
        docker build -q -t gardenos/test-s3:1 - >"$work/build-s3.log" 2>&1
    mkdir -p "$certs"
    docker run --detach --name "$s3" "${@:2}" \
        --volume "$cache/s3:/s3:ro" --volume "$certs:/certs:ro" --env PYTHONPATH=/s3 --env PYTHONDONTWRITEBYTECODE=1 \
        --env S3_IGNORE_SUBDOMAIN_BUCKETNAME=true gardenos/test-s3:1 \
        python3 /s3/bin/moto_server -H 127.0.0.1 -p 9001 >/dev/null
    # Older releases of pgBackRest compare an address with the DNS names.
    address=$(docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$s3")
    openssl req -new -newkey rsa:2048 -nodes -keyout "$certs/s3.key" -subj /CN=s3.gardenos.test 2>/dev/null |
        openssl x509 -req -CA "$1/current.crt" -CAkey "$1/ca.key" -days 2 -sha256 -set_serial 1 \
            -extfile <(echo "subjectAltName=DNS:s3.gardenos.test,DNS:$address,IP:$address") -out "$certs/s3.crt" 2>/dev/null
    cat "$certs/s3.crt" "$certs/s3.key" >"$certs/s3.pem"
    cat >"$certs/haproxy.cfg" <<'END'
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen s3
    bind :9000 ssl crt /certs/s3.pem
    server moto 127.0.0.1:9001
END
    docker exec --detach "$s3" haproxy -db -f /certs/haproxy.cfg
    wait_for 60 "S3 answers" in_s3 -o /dev/null https://localhost:9000/
    in_s3 -o /dev/null -X PUT https://localhost:9000/gardenos-backups
}

in_s3() { docker exec "$s3" curl -fsSk --aws-sigv4 aws:amz:us-east-1:s3 --user anybody:anything "$@"; }

keys_in_s3() { in_s3 'https://localhost:9000/gardenos-backups?list-type=2&max-keys=100000' | { grep -oP '<Key>\K[^<]+' || true; } | sort; }
objects_in_s3() { keys_in_s3 | wc -l; }

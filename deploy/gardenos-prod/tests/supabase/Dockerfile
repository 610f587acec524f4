# The stand-in for Supabase's images. ../lib.sh derives one image per service, selected by STAND_IN, and tags it with
# the real image's name, so that the compose file runs unchanged.
FROM debian:bookworm-slim
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# What the compose file's health checks call: curl, wget, node.
# hadolint ignore=DL3008
RUN apt-get update; \
    apt-get install -y --no-install-recommends curl nodejs python3 python3-boto3 python3-psycopg2 wget; \
    rm -rf /var/lib/apt/lists/*
COPY *.py /usr/local/lib/stand-in/
# Programs of the real images that commands and health checks name.
RUN for program in stand-in auth postgrest imgproxy; do ln -s ../lib/stand-in/stand_in.py "/usr/local/bin/$program"; done; \
    mkdir -p /app/bin; \
    for program in migrate realtime server; do ln -s /usr/local/lib/stand-in/stand_in.py "/app/bin/$program"; done
USER 65534
CMD ["stand-in"]

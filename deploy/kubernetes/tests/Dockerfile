# A machine of the test cluster. Kubernetes' own programs are mounted.
FROM debian:bookworm-slim
# hadolint ignore=DL3008
RUN apt-get update && \
    apt-get install -y --no-install-recommends conntrack containerd containernetworking-plugins curl haproxy iproute2 iptables \
        openssl procps python3-websocket python3-yaml runc && \
    rm -rf /var/lib/apt/lists/*
ENV PATH=$PATH:/kubernetes/bin KUBECONFIG=/shared/kubeconfig

# Build from the repository's root:  docker build --tag lockd --file packaging/docker/Dockerfile .
FROM python:3.14-slim-trixie AS build
WORKDIR /source
COPY . .
# For `lockd --version` to name the commit, add:  --build-arg LOCKD_COMMIT=$(git rev-parse HEAD)
ARG LOCKD_COMMIT
RUN python -m venv /opt/lockd \
    && /opt/lockd/bin/pip install --no-cache-dir --require-hashes --requirement requirements/build.txt \
    && /opt/lockd/bin/pip install --no-cache-dir --require-hashes --no-build-isolation --requirement requirements/run.txt \
    && /opt/lockd/bin/pip install --no-cache-dir --no-deps --no-build-isolation . \
    && install -m 755 packaging/docker/ready /opt/lockd/bin/ready

FROM python:3.14-slim-trixie
RUN useradd --system --uid 10001 --home-dir /var/lib/lockd --create-home lockd
COPY --from=build /opt/lockd /opt/lockd
ENV PATH=/opt/lockd/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
USER 10001
VOLUME /var/lib/lockd
# gRPC, HTTP and Raft
EXPOSE 2080 2081 2082
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["ready"]
# lockd can run as PID 1. A node handles SIGTERM and starts no child processes, and `lockd cron` reaps orphans.
ENTRYPOINT ["lockd"]
CMD ["serve", "--cluster", "/etc/lockd/cluster.yml"]

# One image for every Weir program, the CSI driver and the operator. Workers start its nats-server.
# It runs as any uid, and with a read-only root file system.
#   docker build -t weir .                                   docker run weir status --help
ARG BASE=node:26-bookworm-slim

FROM ${BASE} AS system
RUN apt-get update -qq \
  && packages="ca-certificates curl fuse3 keyutils strace tini" \
  && (apt-get install -y -qq --no-install-recommends $packages libfuse2 \
    || apt-get install -y -qq --no-install-recommends $packages libfuse2t64) \
  && rm -rf /var/lib/apt/lists/*
# The operator renders the chart with Helm. A base image may provide it instead.
ARG HELM_VERSION=4.2.0
ARG HELM_MIRROR=https://get.helm.sh
RUN command -v helm || (cd /tmp \
  && platform=linux-$(dpkg --print-architecture) \
  && archive=helm-v$HELM_VERSION-$platform.tar.gz \
  && curl -fsSL --remote-name-all "$HELM_MIRROR/$archive" "$HELM_MIRROR/$archive.sha256sum" \
  && sha256sum --check "$archive.sha256sum" \
  && tar -xzf "$archive" -C /usr/local/bin --no-same-owner --strip-components 1 "$platform/helm" \
  && rm "$archive" "$archive.sha256sum")
# Debian's nats-server is older, and uses more CPU time per byte. A base image may provide this one.
ARG NATS_VERSION=2.15.3
ARG NATS_MIRROR=https://github.com/nats-io/nats-server/releases/download
RUN [ "$(nats-server --version 2>/dev/null)" = "nats-server: v$NATS_VERSION" ] || (cd /tmp \
  && arch=$(dpkg --print-architecture | sed 's/armhf/arm7/; s/i386/386/; s/64el/64le/') \
  && name=nats-server-v$NATS_VERSION-linux-$arch release=$NATS_MIRROR/v$NATS_VERSION \
  && curl -fsSL --remote-name-all "$release/$name.tar.gz" "$release/SHA256SUMS" \
  && sha256sum --check --ignore-missing SHA256SUMS \
  && tar -xzf "$name.tar.gz" --no-same-owner \
  && install "$name/nats-server" /usr/local/bin \
  && rm -r "$name" "$name.tar.gz" SHA256SUMS)
# A named volume inherits the owner of the directory that it is mounted on. OpenShift runs
# containers with an arbitrary uid in group 0.
RUN groupadd --gid 10001 weir \
  && useradd --uid 10001 --gid weir --home-dir /var/lib/weir --shell /usr/sbin/nologin weir \
  && install -d -o weir -g 0 -m 775 /var/lib/weir /var/lib/weir/root /var/lib/weir/blocks \
    /var/lib/weir/master /var/tmp/weir /mnt/weir \
  && ln -s /opt/weir/dist/programs/cli/main.js /usr/local/bin/weir

FROM ${BASE} AS packages
WORKDIR /opt/weir
COPY package.json package-lock.json .npmrc ./
# The packages come with binaries. If an install script failed, npm would drop fuse-native silently.
RUN npm ci --ignore-scripts --no-audit --no-fund

FROM packages AS runtime-packages
RUN npm prune --omit=dev --ignore-scripts --no-audit --no-fund

FROM packages AS build
COPY tsconfig.json tsconfig.build.json ./
COPY scripts/build.sh scripts/launcher.js ./scripts/
COPY src ./src
COPY dashboard ./dashboard
RUN sh scripts/build.sh

FROM system
LABEL org.opencontainers.image.title=Weir org.opencontainers.image.licenses=Apache-2.0
WORKDIR /opt/weir
COPY --from=runtime-packages /opt/weir/node_modules ./node_modules
COPY --from=build /opt/weir/dist ./dist
COPY package.json LICENSE ./
COPY deploy ./deploy
COPY licenses ./licenses
# A checkout that was made with a strict umask would be unreadable.
RUN chmod -R a+rX package.json LICENSE deploy licenses
ENV WEIR_CONFIG=/etc/weir/weir.yaml
# Kubernetes can verify runAsNonRoot only for a numeric user.
USER 10001:10001
ENTRYPOINT ["weir"]
CMD ["--help"]

# The example compute container of compose.yaml. It needs no part of Weir.
ARG BASE=debian:bookworm-slim
FROM ${BASE}
RUN apt-get update -qq \
  && apt-get install -y -qq --no-install-recommends python3-distributed python3-pandas \
  && rm -rf /var/lib/apt/lists/*
ENV HOME=/tmp DASK_SCHEDULER_ADDRESS=tcp://127.0.0.1:8786
WORKDIR /tmp
# Dask has no authentication, so its scheduler listens on loopback only.
CMD ["python3", "-c", "import distributed, signal; cluster = distributed.LocalCluster(n_workers=2, scheduler_port=8786, dashboard_address=None); signal.pause()"]

# Spark from its PyPI package, for a cluster that cannot pull apache/spark. It has the same user and
# paths. scripts/kubernetes/build-images.sh supplies the directory `pyspark`.
ARG BASE
FROM ${BASE}
RUN apt-get update -qq \
  && apt-get install -y -qq --no-install-recommends default-jre-headless procps python3 tini \
  && rm -rf /var/lib/apt/lists/* \
  && useradd --system --uid 185 --create-home spark \
  && install -d -o spark /opt/spark/work-dir
COPY pyspark /opt/spark
COPY --chown=spark entrypoint.sh /opt/
ENV SPARK_HOME=/opt/spark JAVA_TOOL_OPTIONS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
WORKDIR /opt/spark/work-dir
USER 185
ENTRYPOINT ["tini", "--", "bash", "/opt/entrypoint.sh"]

# Weir's image, changed to stand for the next minor release. Only its release and its newest format
# differ, as in test/support/next-release.ts.
ARG BASE=weir:test
FROM ${BASE}
USER 0
# V8 checks a code cache only against the length of the source, so it would hide the change.
RUN sed -i 's/^  "version": ".*"/  "version": "99.0.0"/' package.json \
  && find dist/programs -name '*.cjs' \
    -exec perl -pi -e 's/\b(formatVersion = )(\d+);/$1 . ($2 + 1) . ";"/e' {} + \
  && find dist/programs -name '*.v8' -delete
USER 10001:10001

name: Toolchains
description: Puts Python, Java, Maven, Go and GCC first in PATH. Needs micromamba.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    # Unlike the binaries of setup-python, those of conda-forge also run in a Debian container.
    - shell: bash
      run: |
        prefix=$RUNNER_TEMP/toolchains
        micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge \
          python=3.15.1 openjdk=25.0.2 gcc=16.2.0 maven=3.9.16
        export JAVA_HOME=$prefix/lib/jvm
        # conda-forge has no Maven 3.10, so its Maven only downloads that.
        maven=3.10.3
        cd "$RUNNER_TEMP"
        "$prefix/bin/mvn" --batch-mode --quiet \
          org.apache.maven.plugins:maven-dependency-plugin:3.11.0:unpack \
          "-Dartifact=org.apache.maven:apache-maven:$maven:tar.gz:bin" "-DoutputDirectory=$prefix"
        echo "JAVA_HOME=$JAVA_HOME" >>"$GITHUB_ENV"
        # A later line comes earlier in PATH.
        printf '%s\n' "$prefix/bin" "$prefix/apache-maven-$maven/bin" >>"$GITHUB_PATH"

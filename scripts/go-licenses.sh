#!/bin/sh
# Usage: sh scripts/go-licenses.sh
#
# Rewrites licenses/ with the licences and notices of all code that is linked into the image's Go
# programs. Their release archives have only their own. Run it after changing a version in the
# Dockerfile. Needs Go.
set -eu
cd "$(dirname "$0")/.."
export CGO_ENABLED=0 GOOS=linux GOARCH=amd64 LC_ALL=C

# Prints "NAME<tab>FILE" for the licence files in the directory of each linked package and above it.
files() { # MODULE PACKAGE
  printf 'Go/LICENSE\t%s\n' "$(go env GOROOT)/LICENSE"
  go mod download "$1"
  packages=$(go list -C "$(go list -m -f '{{.Dir}}' "$1")" -deps \
    -f '{{if .Module}}{{.Module.Path}} {{.Module.Dir}} {{.Dir}}{{end}}' "$2")
  echo "$packages" | while read -r module root directory; do
    while [ "${#directory}" -ge "${#root}" ]; do
      find "$directory" -maxdepth 1 -type f ! -name '*.go' \
        \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
        -printf "$module${directory#"$root"}/%f\t%p\n"
      directory=${directory%/*}
    done | grep . || { echo "Cannot find the licence of $module" >&2; exit 1; }
  done
}

notices() { # PROGRAM ARGUMENT MODULE PACKAGE
  version=$(sed -n "s/^ARG $2=//p" Dockerfile)
  found=$(files "$3@v$version" "$4")
  {
    echo "Licences and notices of the code in $1 $version"
    echo "$found" | sort -u | awk -F '\t' '{
      text = ""
      while ((getline line <$2) > 0) text = text line "\n"
      close($2)
      if (text in first) printf "\n== %s: same as %s\n", $1, first[text]
      else { first[text] = $1; printf "\n== %s\n\n%s", $1, text }
    }'
  } >"licenses/$1.txt"
}

notices nats-server NATS_VERSION github.com/nats-io/nats-server/v2 .
notices helm HELM_VERSION helm.sh/helm/v4 ./cmd/helm

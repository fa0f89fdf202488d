#!/bin/sh
# Prints the code outside src/ufs/ that tests which backend a UFS has, and fails if there is any
# (src/lib/ufs-capabilities.ts).
cd "$(dirname "$0")/.." || exit 1

# The columns of the table, so that a new backend is covered too. Other URLs begin with "http" as
# well, so that scheme is found only by `uri_method` and `uri_pattern`.
schemes=$(sed -n '/^  ownership: /,/})/s/^    \([a-z0-9]*\):.*/\1/p' src/lib/ufs-capabilities.ts |
  grep -vx http | paste -sd '|' -)
[ -n "$schemes" ] || exit 1

literal="\"s?($schemes):(//)?\""
uri_method='[uU]ri\??\.(startsWith|includes|match)\(["`/]'
uri_pattern='/[a-z]*\.(test|exec)\(([a-zA-Z#]+\??\.)*[a-zA-Z]*[uU]ri\)'
comparison="[sS]cheme [!=]== \"s?($schemes)\"|[sS]cheme\.startsWith|switch \([a-zA-Z.]*[sS]cheme\)"
class='instanceof (Local|Object|WebHdfs)FileSystem'

# ufs-uri.ts and redact-uri.ts know the syntax of each scheme's URIs.
! grep -rnE "$literal|$uri_method|$uri_pattern|$comparison|$class" src --include='*.ts' |
  grep -vE '^src/(ufs/|lib/(ufs-capabilities|ufs-uri|redact-uri)\.ts)'

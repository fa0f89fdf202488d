/**
 * Removes the parts of a URI that may hold credentials: the user information, which may contain an
 * unescaped slash, and the query of an Azure, HTTP or WebHDFS address. Other text is unchanged.
 */
export function redactUri(uri: string): string {
  return uri
    .replace(/^([\w+.-]+:\/\/)(?:[^/:[]*:(?!\d+\/).*|[^/]*)@/s, "$1…@")
    .replace(/^((?:az|https?|s?webhdfs):[^?]*\?).*/is, "$1…");
}

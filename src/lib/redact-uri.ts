/**
 * Removes the parts of a URI that may hold credentials: the user information, which may contain an
 * unescaped slash, and the query of an Azure, HTTP or WebHDFS address. Other text is unchanged.
 */
export function redactUri(uri: string): string {
  // A model without its owner, such as hf://gpt2@main, is a mistake but no secret. A token starts with hf_.
  if (/^hf:\/\/(?!hf_)[\w.-]+@[^/]*$/.test(uri)) return uri;
  return uri
    .replace(/^([\w+.-]+:\/\/)(?:[^/:[]*:(?!\d+\/).*|[^/]*)@/s, "$1…@")
    .replace(/^((?:az|https?|s?webhdfs):[^?]*\?).*/is, "$1…");
}

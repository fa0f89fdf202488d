/** Loads additional trusted CA certificates from the mount option `caFile`. */
import { X509Certificate } from "node:crypto";
import { createReadStream } from "node:fs";
import { readFile, stat } from "node:fs/promises";
import { buffer } from "node:stream/consumers";
import { rootCertificates } from "node:tls";
import type { WeirError } from "../../lib/errors.ts";
import { decodeText } from "../../lib/user-text.ts";

const maxBytes = 1024 ** 2;

/**
 * Returns the default CA certificates plus those in `caFile`, or undefined if no file is given.
 * @throws WeirError created by `refuse` if the file is unreadable or contains no certificate
 */
export async function loadCaCertificates(
  caFile: string | undefined,
  refuse: (reason: string) => WeirError,
): Promise<string[] | undefined> {
  if (caFile === undefined) return undefined;
  try {
    // A device or a pipe may never end. Nor may some files in /proc, which have the size 0.
    const found = await stat(caFile);
    if (found.isFile() && found.size > 0 && found.size <= maxBytes) {
      const bytes = await buffer(createReadStream(caFile, { end: maxBytes }));
      const text = decodeText(bytes, `Cannot read "${caFile}"`);
      new X509Certificate(text);
      return [...rootCertificates, ...(await extraCertificates()), text];
    }
  } catch {
    // A Dataset's author can choose the path, and must not learn which files a worker has.
  }
  throw refuse(
    `the caFile "${caFile}" cannot be used, expected a readable PEM certificate file in UTF-8, of at most 1 MiB, on every worker`,
  );
}

/** Node ignores `NODE_EXTRA_CA_CERTS`, which may hold a proxy's CA, once it is given a list. */
async function extraCertificates(): Promise<string[]> {
  const file = process.env["NODE_EXTRA_CA_CERTS"];
  // Node has already warned of an unreadable file.
  const read = async (path: string) => [decodeText(await readFile(path), `Cannot read "${path}"`)];
  return file ? read(file).catch(() => []) : [];
}

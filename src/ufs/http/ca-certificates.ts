/** Whose certificates a store of another machine may have, from the option `caFile` of its mount. */
import { X509Certificate } from "node:crypto";
import { readFile } from "node:fs/promises";
import { rootCertificates } from "node:tls";
import type { WeirError } from "../../lib/errors.ts";

/**
 * What to give TLS as `ca`: the usual authorities and those of the file, which is on each worker; undefined without an option.
 * @throws WeirError made by `refuse` for a file that cannot be read or has no certificate
 */
export async function authoritiesOf(
  caFile: string | undefined,
  refuse: (why: string) => WeirError,
): Promise<string[] | undefined> {
  if (caFile === undefined) return undefined;
  const wanted = "wanted a PEM file on every worker";
  const text = await readFile(caFile, "utf8").catch((thrown: unknown) => {
    const code = String((thrown as NodeJS.ErrnoException).code);
    throw refuse(`the caFile "${caFile}" cannot be read (${code}), ${wanted}`);
  });
  try {
    new X509Certificate(text);
  } catch {
    throw refuse(`the caFile "${caFile}" has no certificate, ${wanted}`);
  }
  return [...rootCertificates, text];
}

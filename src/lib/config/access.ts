/**
 * The section `access` of a user's configuration file, which `weir cert issue client` writes. It
 * holds the CA and the user's credentials, so that the file works alone and at any path. The Python,
 * R and Hadoop clients read the same section. The file is JSON, which is also valid YAML, because
 * Hadoop has no YAML parser.
 *
 * The section is not part of `Config`. Instead, the file becomes `security.caFile` and
 * `security.tokenFile`, so that a running client picks up a replacement.
 */
import * as z from "zod";
import { WeirError } from "../errors.ts";

const url = z.url({ protocol: /^https?$/ });

const accessSchema = z.strictObject({
  /** Gateways' REST URLs in order of preference. */
  endpoints: z.array(url),
  s3Endpoint: url.optional(),
  /** The trusted CAs, as PEM text. */
  ca: z.string().min(1),
  /** Ids of the certificates that were revoked when the file was written. */
  revoked: z.array(z.string()),
  /** The credentials are absent from a file for users who run `weir login`. */
  token: z.string().min(1).optional(),
  s3AccessKeyId: z.string().min(1).optional(),
  s3SecretAccessKey: z.string().min(1).optional(),
});

export type Access = z.infer<typeof accessSchema>;

/**
 * Returns the section, or undefined for any other file, such as a PEM file or a plain token.
 * @throws WeirError `ConfigInvalid` if the section is damaged
 */
export function accessIn(file: {
  readonly path: string;
  readonly text: string;
}): Access | undefined {
  if (!/^\s*\{.*"access"\s*:/s.test(file.text)) return undefined;
  try {
    return accessSchema.parse((JSON.parse(file.text) as { access: unknown }).access);
  } catch {
    // The parsers' messages may quote a secret.
    const hint = "Hint: copy the file again, or ask for a new one (weir cert issue client)";
    throw new WeirError("ConfigInvalid", `Cannot use "${file.path}": it is damaged. ${hint}`);
  }
}

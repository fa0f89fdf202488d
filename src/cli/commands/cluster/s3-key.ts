/** `weir token create --s3`: creates an access key for the S3 API. */
import { type CommonOptions, configOf, type Connected } from "../../context.ts";
import { addressesOf } from "../../endpoints.ts";
import { shellWord } from "../../../lib/shell-word.ts";
import { printResult } from "../../format/output.ts";
import { ensureOwner } from "../../start/sign-in.ts";

/** An insecure gateway accepts any key, but S3 clients insist on having one. */
const placeholderKey = { accessKeyId: "anonymous", secretAccessKey: "anonymous" };
/** The AWS region to print. S3 clients need one, but gateways accept any. */
const region = "us-east-1";

/** Creates a key for a user, by default the owner, and prints it as shell variables. */
export async function createS3Key(
  { client: { users, masters }, context, output }: Connected,
  name: string | undefined,
  options: CommonOptions & { readonly ttl?: number },
): Promise<void> {
  const config = configOf(context, options);
  const endpoint = (await addressesOf(masters, config)).endpoints.s3;
  const key = config.security.insecure
    ? placeholderKey
    : await users.createS3Key(name ?? (await ensureOwner(users)).name, {
        ttlMs: options.ttl,
      });
  if (endpoint === undefined) {
    context.stderr.write("No gateway is running. Start one, and set AWS_ENDPOINT_URL.\n");
  }
  printResult(output, { ...key, endpoint, region }, () =>
    [
      exportLine("AWS_ACCESS_KEY_ID", key.accessKeyId),
      exportLine("AWS_SECRET_ACCESS_KEY", key.secretAccessKey),
      exportLine("AWS_REGION", region),
      ...(endpoint === undefined ? [] : [exportLine("AWS_ENDPOINT_URL", endpoint)]),
      "unset AWS_SESSION_TOKEN",
    ].join("\n"),
  );
}

/**
 * Formats a shell `export` line. The value is quoted because it may be a URL reported by a gateway,
 * which must not be able to inject commands into an admin's shell.
 */
function exportLine(name: string, value: string): string {
  return `export ${name}=${shellWord(value)}`;
}

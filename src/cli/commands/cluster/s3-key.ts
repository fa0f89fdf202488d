/** `weir user s3-key`: creates an access key for the S3 API. */
import type { Command } from "commander";
import { defaultS3KeyTtlMs } from "../../../client/admin/users.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  withClient,
} from "../../context.ts";
import { addressesOf } from "../../endpoints.ts";
import { printResult, shellWord } from "../../format/output.ts";
import { ensureOwner } from "../../start/sign-in.ts";
import { parseDuration, spanText } from "../../format/units.ts";

/** An insecure gateway accepts any key, but S3 clients insist on having one. */
const placeholderKey = { accessKeyId: "anonymous", secretAccessKey: "anonymous" };
/** The AWS region to print. S3 clients need one, but gateways accept any. */
const region = "us-east-1";

export function registerS3Key(userGroup: Command, context: CliContext): void {
  commandsBelow(userGroup)("s3-key [name]", "Print a new S3 access key as shell variables", [
    "s3-key",
    "s3-key ann --ttl 90d --json",
  ])
    .option("--ttl <duration>", `Lifetime (default: ${spanText(defaultS3KeyTtlMs)})`, parseDuration)
    .addHelpText(
      "after",
      `
Without a name, the key belongs to the admin user "weir-owner". To use it in this shell, run
eval "$(weir user s3-key)". List keys with weir token ls, and revoke one with weir token revoke.`,
    )
    .action((name: string | undefined, options: CommonOptions & { ttl?: number }) =>
      withClient(context, options, async ({ users, masters }, output) => {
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
      }),
    );
}

/**
 * Formats a shell `export` line. The value is quoted because it may be a URL reported by a gateway,
 * which must not be able to inject commands into an admin's shell.
 */
function exportLine(name: string, value: string): string {
  return `export ${name}=${shellWord(value)}`;
}

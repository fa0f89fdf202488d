/** Repeats a conditional request that has met another one for the same key. */
import type { S3Client } from "@aws-sdk/client-s3";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import { controlOf } from "./requests.ts";

const policy = { ...policies.busy, attempts: 4 };

/**
 * S3 answers 409 if another write overlaps with a conditional one, which then has no effect. The next
 * attempt has the same condition, so it fails with 412 if the other write has changed the object. The
 * completion of a multipart upload cannot be repeated (multipart.ts).
 */
export function repeatConflictingRequests(client: S3Client): void {
  const retryIf = (thrown: unknown) => (thrown as Error).name === "ConditionalRequestConflict";
  client.middlewareStack.add(
    (next, { commandName = "" }) =>
      /^(Put|Copy|Delete)Objects?Command$/.test(commandName)
        ? (args) =>
            withRetries(policy, { retryIf, signal: controlOf(args.input).abortSignal }, () =>
              next(args),
            )
        : next,
    { step: "initialize", name: "repeatConflictingRequests" },
  );
}

/**
 * Lets an object that is rewritten take its bucket's default encryption.
 *
 * Edits and copies repeat the encryption of the old object. On AWS, every object that nobody asked to
 * encrypt reports `AES256`. Asking for that would override a default that has since become KMS, and a
 * policy may deny it. On another server, a bucket can lack a default, and the object must then not
 * lose its encryption.
 */
import type { PutObjectCommandInput } from "@aws-sdk/client-s3";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { httpStatusOf, s3Error } from "../errors.ts";
import { createsObject } from "./middleware.ts";
import type { MultipartUploadsOptions } from "./multipart.ts";
import type { ServerKind } from "./server-kind.ts";

/** The default can change while a bucket is mounted. */
const recheckMs = 60_000;

/** Call it only for a mount without the option `sse`. */
export function preferDefaultEncryption(
  { sdk, client, bucket: Bucket, nowMs }: MultipartUploadsOptions,
  serverKind: () => ServerKind | undefined,
): void {
  let known: { readonly atMs: number; readonly hasDefault: Promise<boolean> } | undefined;
  const ask = () =>
    client.send(new sdk.GetBucketEncryptionCommand({ Bucket })).then(
      (found) => Boolean(found.ServerSideEncryptionConfiguration?.Rules?.length),
      (thrown: unknown) => {
        if (httpStatusOf(thrown) === 404 || isRefusal(s3Error(thrown, ""))) return false;
        known = undefined;
        throw thrown;
      },
    );
  const hasDefault = async () => {
    if (serverKind() === "aws") return true;
    if (known === undefined || nowMs() - known.atMs > recheckMs)
      known = { atMs: nowMs(), hasDefault: ask() };
    return known.hasDefault;
  };

  client.middlewareStack.add(
    (next, context) => async (args) => {
      const { ServerSideEncryption } = args.input as PutObjectCommandInput;
      if (ServerSideEncryption !== "AES256" || !createsObject(context.commandName))
        return next(args);
      const unset = { ServerSideEncryption: undefined, BucketKeyEnabled: undefined };
      const byDefault = () => next({ ...args, input: { ...args.input, ...unset } });
      if (await hasDefault()) return byDefault();
      try {
        return await next(args);
      } catch (thrown) {
        // The credentials may be unable to read the default that a policy enforces.
        if (httpStatusOf(thrown) !== 403) throw thrown;
        const response = await byDefault();
        known = { atMs: nowMs(), hasDefault: Promise.resolve(true) };
        return response;
      }
    },
    { step: "initialize", name: "preferDefaultEncryption" },
  );
}

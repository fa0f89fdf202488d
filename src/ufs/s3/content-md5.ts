/**
 * Adds Content-MD5 to uploads once the bucket has refused one without it, as AWS does if the bucket
 * has a default Object Lock retention. Other buckets are spared a second hash of every byte, and
 * the credentials need no right to read the lock configuration.
 */
import type { S3Client } from "@aws-sdk/client-s3";
import { httpStatusOf } from "../errors.ts";
import { digestOf } from "../transfers/movers.ts";

export function sendMd5OnDemand(client: S3Client): void {
  let isDemanded = false;
  client.middlewareStack.add(
    (next, context) => async (args) => {
      if (!/^(PutObject|UploadPart)Command$/.test(context.commandName ?? "")) return next(args);
      const sendWithMd5 = async () => {
        const { Body = "" } = args.input as { readonly Body?: Buffer | string };
        const { headers } = args.request as { readonly headers: Record<string, string> };
        const digest = await digestOf("md5", typeof Body === "string" ? Buffer.from(Body) : Body);
        headers["content-md5"] = digest.toString("base64");
        return next(args);
      };
      if (isDemanded) return sendWithMd5();
      try {
        return await next(args);
      } catch (thrown) {
        if (!demandsMd5(thrown)) throw thrown;
        isDemanded = true;
        return sendWithMd5();
      }
    },
    { step: "build", name: "sendMd5OnDemand" },
  );
}

/** AWS reports the general code `InvalidRequest`, and names the header only in the message. */
function demandsMd5(thrown: unknown): boolean {
  return httpStatusOf(thrown) === 400 && /content-md5/i.test((thrown as Error).message);
}

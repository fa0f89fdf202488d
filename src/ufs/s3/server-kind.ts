/** Recognizes the S3-compatible servers that need workarounds, by their `Server` header. */
import type { S3Client } from "@aws-sdk/client-s3";

export const serverKinds = ["minio", "seaweedfs"] as const;
export type ServerKind = (typeof serverKinds)[number] | "aws" | "other";

interface RawResponse {
  readonly statusCode: number;
  readonly headers: Readonly<Record<string, string>>;
}

/** Returns a getter of the server's kind, which is undefined until a response has shown it. */
export function watchServerKind(
  client: S3Client,
  given?: ServerKind,
): () => ServerKind | undefined {
  let kind = given;
  client.middlewareStack.add(
    (next) => async (args) => {
      const result = await next(args);
      const { statusCode, headers } = result.response as RawResponse;
      // An error may come from a proxy.
      if (headers["server"] === "AmazonS3") kind ??= "aws";
      kind ??=
        serverKinds.find((each) => headers["server"]?.toLowerCase().startsWith(each)) ??
        (statusCode < 300 ? "other" : undefined);
      return result;
    },
    { step: "deserialize", priority: "low", name: "watchServerKind" },
  );
  return () => kind;
}

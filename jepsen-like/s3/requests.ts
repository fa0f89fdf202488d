/** Sends the requests of the "s3" workload, and classifies their outcomes. */
import { hash } from "node:crypto";
import { join } from "node:path";
import { S3, type S3ServiceException } from "@aws-sdk/client-s3";
import type { Result } from "../history.ts";
import type { ObjectName, S3Input, S3Operation, S3Output } from "./checker.ts";

/** The gateways' addresses and credentials, which the run saves as JSON for its clients. */
export interface Access {
  readonly endpoints: readonly string[];
  readonly credentials: { readonly accessKeyId: string; readonly secretAccessKey: string };
  /** The cluster's CA, in PEM format. */
  readonly ca: string;
}

export const accessPath = (directory: string) => join(directory, "s3-access.json");

/** Returns one client per gateway. They never retry, which could apply a write twice. */
export function connectAll({ endpoints, credentials, ca }: Access): S3[] {
  return endpoints.map(
    (endpoint) =>
      new S3({
        endpoint,
        credentials,
        region: "us-east-1",
        forcePathStyle: true,
        maxAttempts: 1,
        // The cluster's certificates name roles, not hosts.
        requestHandler: { httpsAgent: { ca, checkServerIdentity: () => undefined } },
      }),
  );
}

export async function get(s3: S3, name: ObjectName): Promise<S3Output> {
  const { Body, ETag = "" } = await s3.getObject(name);
  return { md5: hash("md5", await Body!.transformToByteArray()), etag: ETag };
}

/** Runs `send` and returns it as an operation of the history. Never rejects. */
export async function timed(
  client: number,
  input: S3Input,
  send: () => Promise<S3Output>,
): Promise<S3Operation> {
  const calledNs = process.hrtime.bigint();
  const result = await send().then(ok, (error: unknown) => resultOf(input, error));
  return { client, input, result, calledNs, returnedNs: process.hrtime.bigint() };
}

function ok(output: S3Output): Result<S3Output> {
  return { kind: "ok", output, position: 0 };
}

function resultOf({ kind }: S3Input, error: unknown): Result<S3Output> {
  const { name, code = name } = error as S3ServiceException & { readonly code?: string };
  const failed = { kind: "failed", code } as const;
  if (kind === "get") return code === "NoSuchKey" ? ok("absent") : failed;
  if (code === "InvalidPart" || code === "NoSuchUpload") return ok("lost");
  // A copy's condition concerns its source, and says nothing about its target.
  if (code === "PreconditionFailed" || code === "NoSuchKey") {
    return kind === "copy" ? failed : ok("refused");
  }
  return code === "ECONNREFUSED" ? failed : { kind: "unknown", code };
}

/** IAM roles on the Ceph of s3-server.ts, and a record of the calls to its STS. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { request as send } from "node:http";
import { Sha256 } from "@aws-sdk/checksums/sha";
import { SignatureV4 } from "@smithy/signature-v4";
import type { S3Server } from "./s3-server.ts";
import type { S3Tap, TappedRequest } from "./s3-tap.ts";

/** A second account, which has no rights in the tests' buckets. */
export const guestKeys = { accessKey: "weir-guest-key", secretKey: "weir-guest-secret" };

export interface TestRole {
  readonly roleArn: string;
  /** Replaces the trust policy with one that accepts only this Ceph user. */
  trust(user: string): Promise<void>;
}

/** Creates a role that the guest may assume, and that allows `actions` in one bucket. */
export async function newRole(
  server: S3Server,
  bucket: string,
  actions = ["s3:*"],
): Promise<TestRole> {
  const RoleName = `role-${randomUUID()}`;
  const policyOf = (statement: object) =>
    JSON.stringify({ Version: "2012-10-17", Statement: [{ Effect: "Allow", ...statement }] });
  const trusting = (user: string) =>
    policyOf({ Principal: { AWS: [`arn:aws:iam:::user/${user}`] }, Action: ["sts:AssumeRole"] });
  const call = (Action: string, fields: object) => iam(server, { Action, RoleName, ...fields });
  await call("CreateRole", { AssumeRolePolicyDocument: trusting("guest") });
  const Resource = [`arn:aws:s3:::${bucket}`, `arn:aws:s3:::${bucket}/*`];
  const PolicyDocument = policyOf({ Action: actions, Resource });
  await call("PutRolePolicy", { PolicyName: "bucket", PolicyDocument });
  return {
    roleArn: `arn:aws:iam:::role/${RoleName}`,
    trust: (user) => call("UpdateAssumeRolePolicy", { PolicyDocument: trusting(user) }),
  };
}

async function iam({ endpoint, accessKey, secretKey }: S3Server, fields: Record<string, string>) {
  const { protocol, hostname, host } = new URL(endpoint);
  const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
  const signing = { service: "iam", region: "us-east-1", credentials, sha256: Sha256 };
  const body = new URLSearchParams({ ...fields, Version: "2010-05-08" }).toString();
  const { headers } = await new SignatureV4({ ...signing, applyChecksum: false }).sign({
    ...{ method: "POST", protocol, hostname, path: "/", body },
    headers: { host, "content-type": "application/x-www-form-urlencoded; charset=utf-8" },
  });
  const response = await fetch(endpoint, { method: "POST", headers, body });
  assert.ok(response.ok, `${fields["Action"]}: ${response.status} ${await response.text()}`);
}

export function isSts({ method, path }: TappedRequest): boolean {
  return method === "POST" && path === "/";
}

/** Returns a list that receives the parameters of each call that reaches STS through the tap. */
export function recordSts(tap: S3Tap): Record<string, string>[] {
  const calls: Record<string, string>[] = [];
  tap.onForward = (request, body) => {
    if (!isSts(request)) return;
    let text = "";
    body.on("data", (chunk: Buffer) => (text += chunk.toString()));
    body.on("end", () => calls.push(Object.fromEntries(new URLSearchParams(text))));
  };
  return calls;
}

/** Returns the session with which a request was signed. */
export function sessionOf({ headers }: TappedRequest): string | undefined {
  return headers["x-amz-security-token"] as string | undefined;
}

/** Returns whether the server has begun to refuse a request that it once accepted. */
export async function hasExpired(endpoint: string, request: TappedRequest): Promise<boolean> {
  const { method, path, query, headers } = request;
  assert.ok(method === "GET" || method === "HEAD");
  return await new Promise((resolve, reject) => {
    send(endpoint + path + query, { method, headers }, (response) =>
      resolve([400, 403].includes(response.resume().statusCode!)),
    )
      .on("error", reject)
      .end();
  });
}

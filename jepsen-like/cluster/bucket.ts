/** A real S3 bucket behind a proxy (tap) that can delay or reject requests and drop responses. */
import { randomUUID } from "node:crypto";
import type { S3Client } from "@aws-sdk/client-s3";
import { clientOf } from "../../src/ufs/s3/client.ts";
import { s3Server } from "../../test/support/servers/s3-server.ts";
import { S3Tap } from "../../test/support/servers/s3-tap.ts";
import { lacks } from "../lacks.ts";

export interface Bucket {
  /** The URI for mounting the bucket. */
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
  readonly tap: S3Tap;
  readonly name: string;
  /** A client that bypasses the tap. */
  readonly direct: S3Client;
  /** Reads an object, bypassing the tap. Returns undefined if it does not exist. */
  readonly read: (key: string) => Promise<Uint8Array | undefined>;
  readonly close: () => Promise<void>;
}

/** Creates an empty bucket whose tap listens on `address`. */
export async function makeBucket(address: string): Promise<Bucket> {
  // A private /run is cleaned up together with the run's namespaces.
  const starting = s3Server(lacks("netns") ? undefined : "/run");
  const [sdk, server] = await Promise.all([import("@aws-sdk/client-s3"), starting]);
  const Bucket = `weir-${randomUUID()}`;
  const uri = `s3://${Bucket}`;
  const options = { ...server, pathStyle: "true" };
  const direct = await clientOf(sdk, options, uri);
  await direct.send(new sdk.CreateBucketCommand({ Bucket }));
  const tap = await S3Tap.start(server.endpoint, undefined, address);
  return {
    uri,
    options: { ...options, endpoint: tap.endpoint },
    tap,
    name: Bucket,
    direct,
    read: async (Key) => {
      try {
        const { Body } = await direct.send(new sdk.GetObjectCommand({ Bucket, Key }));
        return await Body!.transformToByteArray();
      } catch (error) {
        if (error instanceof sdk.NoSuchKey) return undefined;
        throw error;
      }
    },
    close: async () => {
      direct.destroy();
      await tap.close();
    },
  };
}

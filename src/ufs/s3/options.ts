/** Validation of the S3 mount options that select credentials and say how objects are stored. */
import type { StorageClass } from "@aws-sdk/client-s3";
import { mountRefusal } from "../errors.ts";
import { queueOption } from "../../lib/s3-limits.ts";
import { flagReader, readDefaults, type StoreOptions } from "../object-store/options.ts";
import { type Role, roleError, roleOf } from "./role-options.ts";
import { type ServerKind, serverKinds } from "./server-kind.ts";

export interface BucketOptions extends StoreOptions {
  /** Send requests unsigned. */
  readonly anonymous: boolean;
  readonly requesterPays: boolean;
  readonly role: Role | undefined;
  /** The kind of a server whose name a proxy hides. */
  readonly server: ServerKind | undefined;
  readonly sseKmsKeyId: string | undefined;
}

const encryptions = ["AES256", "aws:kms", "aws:kms:dsse"] as const;
/** Objects in these classes must be restored before they can be read. */
export const archiveClasses: readonly (string | undefined)[] = ["GLACIER", "DEEP_ARCHIVE"];

/**
 * Parses the options of the mount of `uri`. `awsClasses` lists the storage classes of AWS.
 * @throws WeirError `InvalidArgument` for an invalid value or contradictory options
 */
export function bucketOptionsOf(
  options: Readonly<Record<string, string>>,
  uri: string,
  awsClasses?: readonly string[],
): BucketOptions {
  const refuse = mountRefusal(uri);
  const flag = flagReader(options, refuse);
  const [anonymous, requesterPays] = [flag("anonymous", false), flag("requesterPays", false)];
  const { sseKmsKeyId, storageClass } = options;
  const sse = options["sse"] ?? (sseKmsKeyId === undefined ? undefined : "aws:kms");
  const server = serverKinds.find((each) => each === options["server"]);
  if (server !== options["server"])
    throw refuse(`server is "${options["server"]}", expected ${serverKinds.join(" or ")}`);
  const error =
    credentialsError(options) ??
    roleError(options) ??
    queueError(options[queueOption]) ??
    encryptionError(sse, sseKmsKeyId) ??
    // A custom endpoint may define its own storage classes, so the AWS list does not apply.
    storageClassError(storageClass, options["endpoint"] === undefined ? awsClasses : undefined);
  if (error !== undefined) throw refuse(error);
  return {
    anonymous,
    requesterPays,
    role: roleOf(options),
    server,
    attributes: flag("attributes", true),
    sseKmsKeyId,
    defaults: readDefaults(options, refuse),
    sse: encryptions.find((each) => each === sse),
    storageClass: storageClass as StorageClass | undefined,
  };
}

/** AWS reserves the suffixes of directory buckets and of their access points. */
export function refuseDirectoryBucket(bucket: string, refuse: (reason: string) => Error): void {
  if (!/--xa?--?s3$/.test(bucket)) return;
  throw refuse(
    "it is a directory bucket (S3 Express One Zone), which lists its keys in no order and " +
      "cannot start a listing at a key; use a general purpose bucket",
  );
}

function credentialsError(options: Readonly<Record<string, string>>): string | undefined {
  const { anonymous, requesterPays, accessKey, sessionToken, profile } = options;
  const sources = ["accessKey", "profile"].filter((name) => options[name] !== undefined);
  if (anonymous === "true") sources.push("anonymous=true");
  if (sources.length > 1) return `${sources.join(" and ")} are given, expected only one of them`;
  if (profile === "") return "profile is empty, expected the name of a profile in ~/.aws";
  if (sessionToken !== undefined && accessKey === undefined) {
    return "sessionToken is set, expected accessKey and secretKey with it";
  }
  return anonymous === "true" && requesterPays === "true"
    ? "requesterPays=true needs an account to charge, expected credentials instead of anonymous=true"
    : undefined;
}

function queueError(url: string | undefined): string | undefined {
  if (url === undefined) return undefined;
  if (/^https?:\/\/[^/\\?#@\s]+(\/[\w.-]+){2,}$/.test(url) && URL.canParse(url)) return undefined;
  return `${queueOption} is not a URL such as "https://sqs.REGION.amazonaws.com/ACCOUNT/QUEUE"`;
}

function encryptionError(sse: string | undefined, keyId: string | undefined): string | undefined {
  if (sse !== undefined && !encryptions.some((each) => each === sse)) {
    return `sse is "${sse}", expected one of ${encryptions.join(", ")}`;
  }
  if (keyId === undefined) return undefined;
  if (sse === "AES256") return "sseKmsKeyId is given with sse=AES256, expected sse=aws:kms";
  return /^[!-~]+$/.test(keyId)
    ? undefined
    : `sseKmsKeyId is "${keyId}", expected the id, alias or ARN of a key`;
}

function storageClassError(
  name: string | undefined,
  known: readonly string[] | undefined,
): string | undefined {
  if (name === undefined) return undefined;
  if (archiveClasses.includes(name)) {
    return `storageClass is "${name}", whose objects cannot be read back, expected GLACIER_IR or a lifecycle rule`;
  }
  if (known?.includes(name) ?? /^[\w.-]+$/.test(name)) return undefined;
  return `storageClass is "${name}", expected a class such as STANDARD, STANDARD_IA or INTELLIGENT_TIERING`;
}

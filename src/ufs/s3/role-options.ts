/** The S3 mount options that name an IAM role. */

type Options = Readonly<Record<string, string>>;

export interface Role {
  readonly arn: string;
  readonly externalId: string | undefined;
  readonly sessionName: string;
  readonly durationSeconds: number;
  /** Undefined for the STS of AWS. */
  readonly stsEndpoint: string | undefined;
  /** Undefined for the worker's region. */
  readonly stsRegion: string | undefined;
}

export const serverUrl = /^https?:\/\/[^/?#@]+\/?$/;

/** The syntax of each option, as STS defines it. Other servers have ARNs and limits of their own. */
const syntax = {
  roleArn: [/^arn:[!-~]{16,2044}$/, "an ARN such as arn:aws:iam::111122223333:role/NAME"],
  externalId: [/^[\w+=,.@:/-]{2,1224}$/, "2 to 1224 letters, digits or characters of _+=,.@:/-"],
  roleSessionName: [/^[\w+=,.@-]{2,64}$/, "2 to 64 letters, digits or characters of _+=,.@-"],
  roleDurationSeconds: [/^[1-9]\d{0,7}$/, "a number of seconds, such as 3600"],
  stsEndpoint: [serverUrl, 'a URL such as "https://sts.eu-west-1.amazonaws.com"'],
  stsRegion: [/^[\w-]+$/, "a region such as eu-west-1"],
} as const;

export const roleOptions = Object.keys(syntax) as (keyof typeof syntax)[];

/** AWS allows no more if the source credentials are themselves a role's, as they are on EKS. */
const defaultDurationSeconds = 3600;
const awsRegion = /^[a-z]+(-[a-z]+)+-\d+$/;
export const awsServer = /\.(amazonaws\.com(\.cn)?|api\.aws)(:\d+)?\/?$/i;

/** Returns the role of options that have passed `roleError`. */
export function roleOf(options: Options): Role | undefined {
  const { roleArn: arn, externalId, roleSessionName = "weir", endpoint } = options;
  if (arn === undefined) return undefined;
  // MinIO and Ceph serve STS at the address of S3. An S3 endpoint of AWS, as in a VPC, does not.
  const ownServer = endpoint === undefined || awsServer.test(endpoint) ? undefined : endpoint;
  return {
    arn,
    externalId,
    sessionName: roleSessionName,
    durationSeconds: Number(options["roleDurationSeconds"] ?? defaultDurationSeconds),
    stsEndpoint: options["stsEndpoint"] ?? ownServer,
    stsRegion: options["stsRegion"] ?? options["region"],
  };
}

/** Returns the validation error of the role's options, if any. It never quotes the external id. */
export function roleError(options: Options): string | undefined {
  const role = roleOf(options);
  for (const name of roleOptions) {
    const [value, [pattern, expected]] = [options[name], syntax[name]];
    if (value === undefined) continue;
    if (role === undefined) return `${name} is set, expected roleArn with it`;
    if (!pattern.test(value))
      return `${name} is ${name === "externalId" ? "invalid" : `"${value}"`}, expected ${expected}`;
  }
  if (role === undefined) return undefined;
  if (options["anonymous"] === "true")
    return "roleArn needs credentials with which to assume the role, expected no anonymous=true";
  // The region becomes a part of the host name, and sts.s3.amazonaws.com is somebody's bucket.
  const hostRegions = [
    role.stsEndpoint === undefined ? role.stsRegion : undefined,
    options["endpoint"] === undefined ? options["region"] : undefined,
  ];
  const unknown = hostRegions.find((each) => each !== undefined && !awsRegion.test(each));
  return unknown === undefined
    ? undefined
    : `the region is "${unknown}", expected a region of AWS such as eu-west-1`;
}

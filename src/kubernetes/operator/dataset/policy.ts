/**
 * Limits what a Dataset's author may choose. The operator acts as the cluster's administrator, so
 * without these checks a Dataset could take any user's files or the workers' cloud identity. Pure.
 */
import * as z from "zod";
import { asOfOption } from "../../../lib/as-of.ts";
import { WeirError } from "../../../lib/errors.ts";
import { queueOption } from "../../../lib/s3-limits.ts";
import { isUriWithin } from "../../../lib/ufs-uri.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { CacheShare } from "../../../rpc/protocol/types/cache-shares.ts";
import { bytesOf } from "../provisioner/volume.ts";
import { type Identity, isDataSet, uidOf } from "./identity.ts";
import type { DatasetSpec } from "./resource.ts";

const list = z.array(z.string()).default([]);
const flag = z.boolean().default(false);
const optional = z.string().optional();
/**
 * A role, and all that may be used with it. The servers see requests that are signed for the role or
 * for the workers, so a team's `allowedEndpoints`, which may be its own servers, do not apply.
 */
const roleSchema = z.object({
  roleArn: z.string(),
  externalId: optional,
  endpoint: optional,
  stsEndpoint: optional,
  [queueOption]: optional,
});
const rulesSchema = z.object({
  allowedUris: list,
  /** Each is `UID:GID`. */
  allowedOwners: list,
  allowedEndpoints: list,
  allowedHdfsUsers: list,
  allowedRoles: z.array(roleSchema).default([]),
  allowWorkerIdentity: flag,
  allowAsOf: flag,
  allowPrivateFiles: flag,
  allowShared: flag,
  allowPin: flag,
  /** A quantity: the most that all Datasets of the namespace keep cached. */
  allowedCache: z.union([z.string(), z.number()]).optional(),
  /** How many of the namespace's Datasets may have a `cacheShare`. */
  allowedShares: z.int().min(0).default(20),
});
type Rules = z.infer<typeof rulesSchema>;
type Check = readonly [setting: keyof Rules, action: string, isAllowed: boolean];
const policySchema = rulesSchema.extend({
  // Helm can pass on the null with which an administrator removed a namespace.
  namespaces: z.record(z.string(), rulesSchema.nullable()).nullish(),
});

/** The chart's values under `datasets`. */
export type DatasetPolicy = z.infer<typeof policySchema>;

/** The changeable parts of a Dataset that need permission. Contains no credentials. */
export interface Access {
  readonly endpoint?: string | undefined;
  readonly queue?: string | undefined;
  /** HDFS believes this name without a password, even for its superuser. */
  readonly hdfsUser?: string | undefined;
  readonly role?: RoleAccess | undefined;
  /** Whether the storage sees the workers' identity. With a role, only STS does. */
  readonly usesWorkerIdentity?: boolean;
  readonly isAsOf?: boolean;
  /** Whether Weir would not check the stored rights of files against the Dataset's owner. */
  readonly skipsRights?: boolean;
  readonly isShared?: boolean;
  readonly isPinned?: boolean;
  readonly isPinnedToMedium?: boolean;
  /** The higher limit of the Dataset's share of the cache. */
  readonly cacheBytes?: number;
}

interface RoleAccess {
  readonly arn: string;
  readonly externalId?: string | undefined;
  readonly stsEndpoint?: string | undefined;
}

type Options = Readonly<Record<string, string | undefined>>;

/** These would override the operator's choices, or select other credentials of the workers. */
const reservedOptions = ["uid", "gid", asOfOption, "roleSessionName", "profile"];

const allSwitches = {
  allowWorkerIdentity: true,
  allowAsOf: true,
  allowPrivateFiles: true,
  allowShared: true,
  allowPin: true,
};

/** Reads the policy from the cluster's ConfigMap. A missing list allows nothing. */
export function datasetPolicyOf(data: Options): DatasetPolicy {
  return policySchema.parse(JSON.parse(data["datasets.json"] ?? "{}"));
}

/**
 * Returns the access that a Dataset asks for with the options from its spec and Secret.
 * @throws WeirError `NotPermitted` for an option that no policy can allow
 */
export function accessOf(spec: DatasetSpec, options: Options): Access {
  const { uri, asOf, shared, pin } = spec;
  const share = cacheShareOf(spec);
  const { account, region = "", roleArn, externalId, stsEndpoint } = options;
  // The region becomes a part of the host name.
  const refused = /^[\w-]*$/.test(region)
    ? reservedOptions.find((key) => key in options)
    : "region";
  if (refused !== undefined) {
    const message = `Cannot use this "${refused}" option in a Dataset. Hint: remove it`;
    throw new WeirError("NotPermitted", message);
  }
  return {
    // Only AWS, Google and the Hugging Face Hub need no permission.
    endpoint: options["endpoint"] ?? (account && `https://${account}.blob.core.windows.net`),
    // Even on AWS, the workers' identity may be able to empty the queues of other applications.
    queue: options[queueOption],
    hdfsUser: capabilitiesOf({ uri }).ownership === "mountUser" ? options["user"] : undefined,
    role: roleArn === undefined ? undefined : { arn: roleArn, externalId, stsEndpoint },
    usesWorkerIdentity: !hasOwnIdentity(uri, options),
    isAsOf: asOf !== undefined,
    skipsRights: skipsRights({ immutable: isDataSet(spec), options }),
    isShared: shared,
    isPinned: pin !== undefined,
    ...(pin?.medium !== undefined && { isPinnedToMedium: true }),
    ...(share && { cacheBytes: Math.max(share.minBytes ?? 0, share.maxBytes ?? 0) }),
  };
}

/** @throws WeirError `InvalidArgument` */
export function cacheShareOf({
  cacheShare: { min, max } = {},
}: DatasetSpec): CacheShare | undefined {
  if (min === undefined && max === undefined) return undefined;
  return { minBytes: sizeOf(min), maxBytes: sizeOf(max) };
}

/** Returns the maximum of the share that has all Datasets of a team's namespace, if there is one. */
export function allowedCacheOf(policy: DatasetPolicy, namespace: string): number | undefined {
  return sizeOf(teamRulesOf(policy, namespace)?.allowedCache);
}

/** Returns how many Datasets of a team's namespace may have a share of their own. */
export function allowedSharesOf(policy: DatasetPolicy, namespace: string): number {
  return teamRulesOf(policy, namespace)?.allowedShares ?? 0;
}

function sizeOf(quantity: string | number | undefined): number | undefined {
  return quantity === undefined ? undefined : bytesOf(String(quantity));
}

/** The owner of a data set reads all of it. A mount without attributes gives all files to its owner. */
export function skipsRights(mount: { immutable?: boolean | undefined; options: Options }): boolean {
  return mount.immutable === true || mount.options["attributes"] === "false";
}

function hasOwnIdentity(uri: string, options: Options): boolean {
  const { identityOptions, isHostDirectory } = capabilitiesOf({ uri });
  const { credentials, flag, isNeverSent } = identityOptions;
  if (isNeverSent === true) return true;
  if (flag !== undefined && options[flag] === "true") return true;
  // Weir checks the modes of local files against the Dataset's owner.
  return isHostDirectory || credentials.some((key) => Boolean(options[key]));
}

/**
 * Returns the `NotPermitted` error for a Dataset that the policy does not allow. It quotes no
 * options, because they may come from the Secret.
 */
export function refusalOf(
  policy: DatasetPolicy,
  { namespace, cluster, uri, owner }: Identity,
  access: Access,
): WeirError | undefined {
  const isTeam = namespace !== cluster.namespace;
  const section = isTeam ? `datasets.namespaces.${namespace}` : "datasets";
  const refuse = (action: string, setting: string) =>
    new WeirError(
      "NotPermitted",
      `Cannot ${action}: the cluster does not allow it. Hint: its administrator can allow it in ${setting}`,
    );
  const rules = isTeam ? teamRulesOf(policy, namespace) : { ...policy, ...allSwitches };
  if (rules === undefined) return refuse(`use a Dataset in the namespace "${namespace}"`, section);

  const { isHostDirectory, identityOptions, ownership } = capabilitiesOf({ uri });
  // A team could create a symbolic link in its directory, and then mount that link.
  const covers = isTeam && isHostDirectory ? isSameUrl : isUriWithin;
  const ids = `${owner.uid}:${owner.gid}`;
  const isEndpoint = (url: string | undefined) =>
    url === undefined || rules.allowedEndpoints.some((each) => isSameUrl(url, each));
  const { role, hdfsUser, usesWorkerIdentity, isAsOf, isShared, isPinned } = access;
  // A team with its own credentials can read any object in the storage itself. The workers' can reach
  // other users' files, and only Weir's checks keep the team from those.
  const needsChecks = ownership !== "none" && (isHostDirectory || usesWorkerIdentity === true);
  // Even a maximum needs permission, because the Dataset's owner may pin within it.
  const allowedBytes = isTeam ? sizeOf(rules.allowedCache) : Infinity;
  const isPinLimited = allowedBytes !== undefined && access.isPinnedToMedium !== true;
  const { cacheBytes } = access;
  const serverChecks: Check[] =
    role === undefined
      ? [
          ["allowedEndpoints", "use this endpoint or Azure account", isEndpoint(access.endpoint)],
          ["allowedEndpoints", `use this ${queueOption}`, isEndpoint(access.queue)],
        ]
      : roleChecks(rules, role, access);
  const checks: Check[] = [
    ["allowedUris", `mount ${uri}`, rules.allowedUris.some((each) => covers(uri, each))],
    ["allowedOwners", `use the owner "${ids}"`, rules.allowedOwners.includes(ids)],
    ...serverChecks,
    [
      "allowedHdfsUsers",
      "use this HDFS user",
      [undefined, ...rules.allowedHdfsUsers].includes(hdfsUser),
    ],
    [
      "allowWorkerIdentity",
      identityOptions.flag === "confined"
        ? "turn off the option confined"
        : "use the workers' identity instead of credentials from secretName",
      rules.allowWorkerIdentity || usesWorkerIdentity !== true,
    ],
    // With the team's own credentials, the bucket decides who may read old versions.
    [
      "allowAsOf",
      "read old versions with the workers' identity",
      rules.allowAsOf || isAsOf !== true || usesWorkerIdentity !== true,
    ],
    [
      "allowPrivateFiles",
      "read files with the workers' identity whatever their permissions, as immutable, asOf and the option attributes would",
      rules.allowPrivateFiles || access.skipsRights !== true || !needsChecks,
    ],
    ["allowShared", "share the Dataset", rules.allowShared || isShared !== true],
    ["allowPin", "pin the Dataset", rules.allowPin || isPinned !== true || isPinLimited],
    [
      "allowedCache",
      "give the Dataset this share of the cache",
      cacheBytes === undefined || cacheBytes <= (allowedBytes ?? -1),
    ],
  ];
  const failed = checks.find(([, , isAllowed]) => !isAllowed);
  return failed && refuse(failed[1], `${section}.${failed[0]}`);
}

/** Requires one entry to match in all respects. The first failed check says where they differ. */
function roleChecks(rules: Rules, role: RoleAccess, { endpoint, queue }: Access): Check[] {
  let entries = rules.allowedRoles;
  const narrow = (what: string, matches: (entry: (typeof entries)[number]) => boolean): Check => {
    entries = entries.filter(matches);
    return ["allowedRoles", `use ${what}`, entries.length > 0];
  };
  const given = (name: string, value: string | undefined) =>
    `this role ${value === undefined ? "without the option" : "with this"} ${name}`;
  const server = (name: "endpoint" | "stsEndpoint" | typeof queueOption, url: string | undefined) =>
    narrow(given(name, url), ({ [name]: listed }) =>
      url === undefined || listed === undefined ? url === listed : isSameUrl(url, listed),
    );
  return [
    narrow("this role", (entry) => entry.roleArn === role.arn),
    // Teams can share a role whose owner tells them apart by their external ids.
    narrow(given("externalId", role.externalId), (entry) => entry.externalId === role.externalId),
    server("endpoint", endpoint),
    server("stsEndpoint", role.stsEndpoint),
    ...(queue === undefined ? [] : [server(queueOption, queue)]),
  ];
}

/** @throws WeirError the result of `refusalOf` */
export function requireAllowed(policy: DatasetPolicy, dataset: Identity, access: Access): void {
  const refusal = refusalOf(policy, dataset, access);
  if (refusal !== undefined) throw refusal;
}

function teamRulesOf({ namespaces }: DatasetPolicy, namespace: string): Rules | undefined {
  const rules = new Map(Object.entries(namespaces ?? {})).get(namespace);
  if (!rules) return undefined;
  const uid = uidOf(namespace);
  return { ...rules, allowedOwners: [`${uid}:${uid}`, ...rules.allowedOwners] };
}

function isSameUrl(a: string, b: string): boolean {
  return a.replace(/\/$/, "") === b.replace(/\/$/, "");
}

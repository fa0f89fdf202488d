/**
 * Validates a request for a volume, and translates it to the configuration of a mount. Pure.
 *
 * Invariant: anyone who can create a pod controls the attributes and the Secret, and the mount is
 * privileged. No input may therefore name a local file, or reach a setting that is not listed here.
 */
import { decodeJwt } from "jose/jwt/decode";
import { loadConfig } from "../../lib/config/config.ts";
import { settingsOfMasters, settingsOfOptions } from "../../lib/config/mount-options.ts";
import { type VolumeSecret, volumeSecretKeys } from "../../lib/config/volume-secret.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { type PublishRequest, readerOnlyModes } from "./protocol.ts";

export interface Volume {
  readonly id: string;
  /** The namespace of the pod that uses the volume. */
  readonly namespace: string;
  readonly path: string;
  readonly isReadOnly: boolean;
  /**
   * With `keep_generation`, the one target that the mount serves. If the pods of a claim shared it, a pod
   * that starts after a sync would get the generation of the pod that it replaces.
   */
  readonly onlyTarget?: string;
  /** The user that the token claims to belong to. Only the masters verify the claim. */
  readonly user: string;
  /** The content of the mount's `weir.yaml`. */
  readonly config: string;
  readonly token: string;
  readonly ca: string;
}

const allowedFlags = [
  "ro",
  "noexec",
  "defer_commits",
  "risk_power_loss",
  "noleases",
  "idmap",
  "keep_generation",
];
const allowedValues = ["uid", "gid", "cache", "locks", "read_type", "write_type", "outage_timeout"];
/** In the mount pod's volume `session`, which outlives a container that is killed. */
const generationFile = "/run/weir/generation";
/** Limits each value, because the driver stores them in the node's memory. */
const maxValueLength = 32 * 1024;

/** @throws WeirError `InvalidArgument`, with a message for the pod's events */
export function parseVolume(request: PublishRequest): Volume {
  const { mount, accessMode } = request.volumeCapability ?? {};
  if (!mount) throw invalid("only file system volumes are supported");
  const { path, mountOptions = "", ...others } = request.volumeContext;
  // Ignore names with a "/" in them. Those are the attributes that Kubernetes adds itself.
  const unknown = Object.keys(others).find((name) => !name.includes("/"));
  if (unknown !== undefined) {
    throw invalid(`the attribute "${unknown}" is unknown; expected "path" or "mountOptions"`);
  }
  if (path === undefined || !path.startsWith("/") || path.length > maxValueLength) {
    throw invalid(`the attribute "path" must be an absolute path in Weir, such as "/data"`);
  }
  const options = [...mount.mountFlags, mountOptions].flatMap(commaSeparated);
  for (const option of options) checkOption(option);
  const isReadOnly =
    request.readonly || options.includes("ro") || readerOnlyModes.includes(accessMode?.mode ?? 0);
  const secret = parseSecret(request.secrets);
  const keepsGeneration = options.includes("keep_generation");
  const config = configText({
    // Mount pods set `client.operationTimeoutMs`, which would otherwise limit outages too.
    "client.outageTimeoutMs": loadConfig({}).client.outageTimeoutMs,
    ...settingsOfOptions(options.join()),
    ...settingsOfMasters(commaSeparated(secret.masters).join()),
    clusterName: secret.clusterName,
    "fuse.subdirectory": path,
    "fuse.readOnly": isReadOnly,
    ...(keepsGeneration && { "fuse.generationFile": generationFile }),
  });
  const { token, "ca.crt": ca } = secret;
  const namespace = others["csi.storage.k8s.io/pod.namespace"] ?? "default";
  const user = claimedUser(token);
  const own = keepsGeneration && { onlyTarget: request.targetPath };
  return { id: request.volumeId, namespace, path, isReadOnly, user, config, token, ca, ...own };
}

/** @throws WeirError `InvalidArgument` unless volumes may have this mount option */
export function checkOption(option: string): void {
  const name = /^(\w+)=[\w.]{1,32}$/.exec(option)?.[1];
  if (name === undefined ? allowedFlags.includes(option) : allowedValues.includes(name)) return;
  const allowed = [...allowedFlags, ...allowedValues.map((each) => `${each}=…`)].join(", ");
  throw invalid(`the option "${option}" is not allowed; expected one of ${allowed}`);
}

function parseSecret(secrets: PublishRequest["secrets"]): VolumeSecret {
  const entries = volumeSecretKeys.map((key) => {
    const value = secrets[key]?.trim() ?? "";
    if (value.length > maxValueLength) throw invalid(`the Secret's "${key}" exceeds 32 KiB`);
    if (value !== "") return [key, value];
    const hint = "create one with `weir token create USER --volume-secret NAME`";
    throw invalid(`nodePublishSecretRef must name a Secret with the key "${key}". Hint: ${hint}`);
  });
  return Object.fromEntries(entries) as VolumeSecret;
}

function claimedUser(token: string): string {
  try {
    return String(decodeJwt(token).sub);
  } catch {
    throw invalid(`the Secret's "token" is not a Weir token`);
  }
}

/** Converts settings with dotted keys to JSON, which is valid YAML, and validates the result. */
function configText(settings: Readonly<Record<string, unknown>>): string {
  const tree: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(settings)) {
    const [section, name] = key.split(".") as [string, string?];
    tree[section] = name === undefined ? value : { ...(tree[section] as object), [name]: value };
  }
  try {
    loadConfig({ flags: settings });
  } catch (error) {
    throw invalid(toWeirError(error, "").message);
  }
  return JSON.stringify(tree);
}

function commaSeparated(text: string): string[] {
  return text
    .split(",")
    .map((item) => item.trim())
    .filter((item) => item !== "");
}

function invalid(reason: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot mount the volume: ${reason}`);
}

/** An as-of mount is a data set that shows a versioned S3 bucket as it was at one time. It keeps that time. */
import { asOfOption, isAsOf } from "../../../lib/as-of.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { Mount } from "./model.ts";

/** Returns an error message if a mount with these settings cannot show the past. */
export function validateAsOf(
  spec: Pick<Mount, "uri" | "readOnly" | "options" | "layers">,
): string | undefined {
  if (![spec, ...(spec.layers ?? [])].some(isAsOf)) return undefined;
  if (spec.layers !== undefined) return "a union and its layers cannot be mounted as of a time";
  if (!capabilitiesOf(spec).hasVersions)
    return "only a versioned S3 bucket can be mounted as of a time, expected s3://BUCKET";
  return spec.readOnly ? undefined : "an as-of mount is always read-only and immutable";
}

/** Returns an error message if an update would change the time that a mount shows. */
export function validateSameTime(
  before: Pick<Mount, "options">,
  after: Pick<Mount, "options">,
): string | undefined {
  return before.options[asOfOption] === after.options[asOfOption]
    ? undefined
    : "the time of a mount cannot change; mount the bucket again with --as-of";
}

/** Checks the targets of the symbolic links in a job's directory output. */
import { splitGlob } from "../../../../rpc/protocol/lineage/inputs.ts";
import {
  absolutePath,
  linkedPathOf,
  staysInside,
} from "../../../../rpc/protocol/lineage/job-outputs.ts";
import { type Context, refuse } from "../../context/context.ts";
import type { Link } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { ancestorsOf } from "../../core/queries.ts";
import { resolvePath } from "../../namespace/path-walk.ts";

interface Output {
  readonly record: Lineage;
  /** The declared path. */
  readonly path: string;
  readonly outputLink: Link;
}

/** Fails unless a link at `path` in the output leads to one of the job's declared files. */
export function requireLinkTarget(
  { state, clusterVersion }: Context,
  { record, path: output, outputLink }: Output,
  { path, target }: { readonly path: string; readonly target: string },
): void {
  if (staysInside(path, target)) return;
  const at = absolutePath(output, path);
  const linked = clusterVersion >= 18 ? linkedPathOf(at, target) : undefined;
  const contains = ({ kind, path: declared }: { kind?: string | undefined; path: string }) => {
    const base = absolutePath(kind === "glob" ? splitGlob(declared).base : declared);
    return base === "/" || `${linked!}/`.startsWith(`${base}/`);
  };
  if (linked === undefined || !(record.inputs.some(contains) || record.outputs.some(contains)))
    refuse("InvalidArgument", `the link "${path}" leads out of "${output}"`);
  // The job has seen its declared paths as plain directories. If /latest is a link to /runs/7, then
  // "../../raw" in /latest/out is /raw to the job, but /runs/raw to a reader.
  const levels = target.split("/").filter((name) => name === "..").length - path.split("/").length;
  const [reached] = Iterator.from(ancestorsOf(state, outputLink.parent)).drop(levels);
  const top = absolutePath(output, "../".repeat(levels + 1));
  const meant = resolvePath(state, top, { caller: "superuser", follow: true });
  if (meant.found && meant.inode.id === reached) return;
  refuse(
    "InvalidArgument",
    `the link "${path}" would miss its target, because "${output}" has moved or has a symbolic link in its path; declare its real path`,
  );
}

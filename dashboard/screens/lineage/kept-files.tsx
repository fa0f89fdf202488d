/** The files that a failed attempt has left: its partial outputs, working files and checkpoint. */
import { Download } from "lucide-preact";
import type { FailedRunInfo } from "../../../src/api/schemas/failed-runs.ts";
import { Action } from "../../components/actions.tsx";
import { Name } from "../../components/names.tsx";
import { send } from "../../lib/api.ts";
import { formatBytes, plural } from "../../lib/format.ts";
import { baseName } from "../../lib/names.ts";
import { usePages } from "./lists.tsx";

export function KeptFiles({ job, attempt, files, omittedFiles }: FailedRunInfo) {
  const { rows, pager } = usePages(files, 10);
  return (
    <div class="stack tight" role="group" aria-label="Kept files">
      <div class="row between">
        <span class="muted small">
          {plural(files.length, "kept file")}
          {omittedFiles > 0 && `, and at least ${plural(omittedFiles, "file")} beyond the limits`}
        </span>
        {pager}
      </div>
      {rows.map(({ path, size, target }) => (
        <div key={path} class="row between small">
          <Name text={target === undefined ? path : `${path} → ${target}`} />
          {target === undefined && (
            <span class="row">
              <span class="muted">{formatBytes(size)}</span>
              <Action label="Save" icon={Download} run={() => save(job, attempt, path)} />
            </span>
          )}
        </div>
      ))}
    </div>
  );
}

/** The response's type is binary, so a browser never renders the blob as a page of this origin. */
async function save(job: number, attempt: number, path: string): Promise<void> {
  const request = { query: { attempt, path }, isLong: true };
  const response = await send(`/lineage/jobs/${job}/failure/content`, request);
  const href = URL.createObjectURL(await response.blob());
  Object.assign(document.createElement("a"), { href, download: baseName(path) }).click();
  URL.revokeObjectURL(href);
}

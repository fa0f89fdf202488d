import { Group } from "../../components/inspector.tsx";
import { Name, PathLink } from "../../components/names.tsx";
import { formatBytes, formatCount, plural } from "../../lib/format.ts";

export const maxShown = 20;

/** Lists the first few of `total` files, or nothing if there are none. */
export function FileGroup(props: {
  title: string;
  files: readonly {
    path: string;
    size?: number | undefined;
    kind?: string;
    files?: number | undefined;
  }[];
  total?: number;
}) {
  const { title, files, total = files.length } = props;
  if (total === 0) return null;
  return (
    <Group title={title}>
      {files.slice(0, maxShown).map(({ path, size, kind, files: count }) => (
        <div class="row between small">
          {kind === "glob" ? <Name text={path} /> : <PathLink path={path} />}
          {size !== undefined && (
            <span class="muted">
              {count !== undefined && `${plural(count, "file")} · `}
              {formatBytes(size)}
            </span>
          )}
        </div>
      ))}
      {total > maxShown && <p class="muted small">and {formatCount(total - maxShown)} more</p>}
    </Group>
  );
}

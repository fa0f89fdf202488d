import { Group } from "../../components/inspector.tsx";
import { PathLink } from "../../components/names.tsx";
import { formatBytes, formatCount } from "../../lib/format.ts";

const maxShown = 20;

/** Lists the first few of `total` files, or nothing if there are none. */
export function FileGroup(props: {
  title: string;
  files: readonly { path: string; size?: number | undefined }[];
  total?: number;
}) {
  const { title, files, total = files.length } = props;
  if (total === 0) return null;
  return (
    <Group title={title}>
      {files.slice(0, maxShown).map(({ path, size }) => (
        <div class="row between small">
          <PathLink path={path} />
          {size !== undefined && <span class="muted">{formatBytes(size)}</span>}
        </div>
      ))}
      {total > maxShown && <p class="muted small">and {formatCount(total - maxShown)} more</p>}
    </Group>
  );
}

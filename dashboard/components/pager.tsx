/** Pages through a list whose cursors only lead forward. */
import { ChevronLeft, ChevronRight, ChevronsLeft } from "lucide-preact";
import { useState } from "preact/hooks";

type Cursor = string | undefined;

/** Keep it rendered while a page loads, because it remembers the way back. */
export function Pager(props: { after: Cursor; next: Cursor; onChange: (after: Cursor) => void }) {
  const { after, next, onChange } = props;
  const [previous] = useState(() => new Map<Cursor, Cursor>());
  if (next !== undefined) previous.set(next, after);
  if (after === undefined && previous.size === 0) return null;
  const steps = [
    { label: "First page", Icon: ChevronsLeft, to: undefined, exists: after !== undefined },
    {
      label: "Previous page",
      Icon: ChevronLeft,
      to: previous.get(after),
      exists: previous.has(after),
    },
    { label: "Next page", Icon: ChevronRight, to: next, exists: next !== undefined },
  ];
  return (
    <div class="pager">
      {steps.map(({ label, Icon, to, exists }) => (
        <button
          aria-label={label}
          title={label}
          aria-disabled={!exists}
          onClick={() => exists && onChange(to)}
        >
          <Icon />
        </button>
      ))}
    </div>
  );
}

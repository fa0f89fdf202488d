/** A data table. On a phone, each row becomes a list of labelled values. */
import { ArrowDown, ArrowUp } from "lucide-preact";
import type { ComponentChildren } from "preact";

export interface Column<Row> {
  readonly title: string;
  readonly cell: (row: Row) => ComponentChildren;
  /** `number` aligns right, `text` wraps, and `actions` hides the title. */
  readonly kind?: "number" | "text" | "actions";
  /** Makes the title a button. `direction` is set for the column by which the rows are sorted. */
  readonly sort?:
    | { readonly direction: "ascending" | "descending" | undefined; readonly toggle: () => void }
    | undefined;
}

interface TableProps<Row> {
  /** The table's name for screen readers. */
  readonly label: string;
  readonly columns: readonly Column<Row>[];
  readonly rows: readonly Row[];
  /** Keeps a row's focus and open dialogs when rows move. Default: the position. */
  readonly rowKey?: (row: Row) => string | number;
  /** Replaces a table without rows. */
  readonly empty?: ComponentChildren;
}

export function Table<Row>({ label, columns, rows, rowKey, empty }: TableProps<Row>) {
  if (rows.length === 0 && empty) return <>{empty}</>;
  return (
    <div class="table" role="group" aria-label={label} tabIndex={0}>
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map(({ title, kind, sort }) => (
              <th scope="col" class={kind} aria-sort={sort?.direction}>
                {sort === undefined ? (
                  <span class={kind === "actions" ? "sr-only" : undefined}>{title}</span>
                ) : (
                  <button class="sort" onClick={sort.toggle}>
                    {title}
                    {sort.direction === "ascending" && <ArrowUp />}
                    {sort.direction === "descending" && <ArrowDown />}
                  </button>
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, index) => (
            <tr key={rowKey?.(row) ?? index}>
              {columns.map(({ title, kind, cell }) => (
                <td class={kind} data-title={title}>
                  <div>{cell(row)}</div>
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

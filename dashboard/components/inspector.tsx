/** The panel that describes the selected item. It belongs in a `div` of class `split`. */
import { X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

interface InspectorProps {
  readonly title: ComponentChildren;
  /** On a narrow screen, a panel that can be closed slides over the page. */
  readonly onClose?: (() => void) | undefined;
  readonly children: ComponentChildren;
}

export function Inspector({ title, onClose, children }: InspectorProps) {
  const panel = useRef<HTMLElement>(null);
  const opener = useRef(document.activeElement).current;
  // Saves keyboard users from tabbing through the rest of the list.
  useLayoutEffect(() => {
    if (onClose && opener instanceof HTMLAnchorElement)
      panel.current!.focus({ preventScroll: true });
  }, []);
  const close = () => {
    if (opener instanceof HTMLElement) opener.focus({ preventScroll: true });
    onClose?.();
  };
  return (
    <section
      ref={panel}
      class={`card inspector ${onClose ? "sheet" : ""}`}
      aria-label="Details"
      tabIndex={0}
      onKeyDown={({ key }) => key === "Escape" && close()}
    >
      <div class="card-header">
        <h2>{title}</h2>
        {onClose && (
          <button class="quiet" aria-label="Close details" onClick={close}>
            <X />
          </button>
        )}
      </div>
      <div class="card-body stack">{children}</div>
    </section>
  );
}

export function Group({ title, children }: { title: string; children: ComponentChildren }) {
  return (
    <div class="stack tight inspector-group">
      <h3>{title}</h3>
      {children}
    </div>
  );
}

/** The containers that screens are made of. */
import type { ComponentChildren } from "preact";

interface SectionProps {
  readonly title?: ComponentChildren;
  readonly description?: ComponentChildren;
  readonly actions?: ComponentChildren;
  readonly children?: ComponentChildren;
}

export function Page({ title, description, actions, children }: SectionProps) {
  return (
    <>
      <div class="page-header">
        <div>
          <h1>{title}</h1>
          <p class="muted">{description}</p>
        </div>
        {actions && <div class="row">{actions}</div>}
      </div>
      {children}
    </>
  );
}

/** A panel. `flush` removes its padding, which is automatic if it holds only a `Table`. */
export function Card(props: SectionProps & { flush?: boolean }) {
  return (
    <section class="card">
      {props.title && (
        <div class="card-header">
          <div>
            <h2>{props.title}</h2>
            <p class="muted small">{props.description}</p>
          </div>
          {props.actions && <div class="row">{props.actions}</div>}
        </div>
      )}
      <div class={props.flush ? undefined : "card-body"}>{props.children}</div>
    </section>
  );
}

/** A headline number. Put several in a `div` of class `stats`. */
export function Stat(props: { label: string; value: string; note?: ComponentChildren }) {
  return (
    <div class="card stat">
      <span class="muted">{props.label}</span>
      <strong>{props.value}</strong>
      <span class="muted small">{props.note}</span>
    </div>
  );
}

/** Lists labels and their values. Undefined values are left out. */
export function Facts({ facts }: { facts: Record<string, ComponentChildren> }) {
  const known = Object.entries(facts).filter(([, value]) => value !== undefined);
  return (
    <dl class="facts">
      {known.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

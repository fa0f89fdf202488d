/**
 * Checks that each enqueued element is either still queued or taken by exactly one client. The
 * final state resolves operations with unknown outcomes.
 */
import { type Operation, type Violation } from "../history.ts";

export type QueueInput =
  | { readonly kind: "put"; readonly element: string }
  | { readonly kind: "take"; readonly element: string }
  /** Lists one location at the end of the run. */
  | { readonly kind: "look"; readonly place: string };

export type QueueOutput =
  | { readonly kind: "done" }
  /** Another client took the element. */
  | { readonly kind: "refused"; readonly code: string }
  | { readonly kind: "elements"; readonly elements: readonly string[] };

type Op = Operation<QueueInput, QueueOutput>;

export const waiting = "waiting";

/** Returns the location of the elements that a client has taken. */
export function takenBy(client: number): string {
  return `taken-${String(client)}`;
}

export function checkQueue(history: readonly Op[]): Violation<Op>[] {
  const looks = history.filter(({ input }) => input.kind === "look");
  const found = new Map<string, string[]>();
  for (const { input, result } of looks) {
    if (input.kind !== "look" || result.kind !== "ok" || result.output.kind !== "elements")
      continue;
    for (const element of result.output.elements) {
      found.set(element, [...(found.get(element) ?? []), input.place]);
    }
  }
  const used = Map.groupBy(history, ({ input }) =>
    input.kind === "look" ? undefined : input.element,
  );
  used.delete(undefined);
  const strange = [...found.keys()].filter((element) => !used.has(element));
  return [
    ...strange.map((element) => ({
      explanation: `"${element}" is there, and nobody put it`,
      operations: [],
    })),
    ...[...used].flatMap(([element, operations]) => {
      const why = violationOf(
        operations,
        looks.length > 0 ? (found.get(element!) ?? []) : undefined,
      );
      return why === undefined ? [] : [{ explanation: `"${element!}" ${why}`, operations }];
    }),
  ];
}

/** `places` holds the element's final locations, or is undefined without a final read. */
function violationOf(
  operations: readonly Op[],
  places: readonly string[] | undefined,
): string | undefined {
  const puts = operations.filter(({ input }) => input.kind === "put");
  const takes = operations.filter(({ input }) => input.kind === "take");
  const takers = takes.filter(isDone);
  const maybe = takes.filter(({ result }) => result.kind === "unknown");
  if (takers.length > 1) return `was taken by ${takers.length} clients`;
  const wasPut = puts.some(isDone);
  if (!wasPut && puts.every(({ result }) => result.kind === "failed")) {
    if (takers.length > 0 || (places?.length ?? 0) > 0) return "is there, though its put failed";
    return undefined;
  }
  const early = takes.find(
    (take) =>
      isRefused(take) &&
      puts.some((put) => isDone(put) && put.returnedNs < take.calledNs) &&
      !takes.some((other) => mayHaveTaken(other) && other.calledNs < take.returnedNs),
  );
  if (early !== undefined) return "was refused to a client while nobody else had asked for it";
  if (places === undefined) return undefined;
  if (places.length > 1) return `is in ${places.length} places: ${places.join(", ")}`;
  const [place] = places;
  const wanted =
    takers.length > 0
      ? takers.map(({ client }) => takenBy(client))
      : [waiting, ...maybe.map(({ client }) => takenBy(client))];
  if (place === undefined) {
    return wasPut || takers.length > 0
      ? `is lost; it should be in ${wanted.join(" or ")}`
      : undefined;
  }
  return wanted.includes(place) ? undefined : `is in ${place}, not in ${wanted.join(" or ")}`;
}

function isDone({ result }: Op): boolean {
  return result.kind === "ok" && result.output.kind === "done";
}

function isRefused({ result }: Op): boolean {
  return result.kind === "ok" && result.output.kind === "refused";
}

function mayHaveTaken(take: Op): boolean {
  return isDone(take) || take.result.kind === "unknown";
}

/**
 * Returns how much more of a shared resource one user may take. A user never has more than is left
 * free, so a single user gets up to half, and something remains for the next one. This is the
 * dynamic threshold of Choudhury and Hahne (1998).
 */
export function shareLeft(of: { limit: number; used: number; own: number }): number {
  return Math.max(0, Math.floor((of.limit - of.used - of.own) / 2));
}

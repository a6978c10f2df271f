/** Invariants that the types do not express. */

/**
 * Returns a value that cannot be missing here, such as the `connector` of a sink.
 *
 * @template T
 * @param {T} value
 */
export function present(value) {
  if (value === null || value === undefined) throw new TypeError('a required value is missing');
  return value;
}

package invariants

import "fmt"

// Assertf panics unless the condition holds. Guard the call with [Enabled], because its arguments allocate.
func Assertf(holds bool, format string, args ...any) {
	if !holds {
		panic("invariant violated: " + fmt.Sprintf(format, args...))
	}
}

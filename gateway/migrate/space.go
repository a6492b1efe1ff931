package migrate

import (
	"context"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/pkg/lookup"
)

// memberTimeout is how long to wait for an answer from a single member of the destination cluster.
const memberTimeout = 5 * time.Second

// withMemberTimeout returns a context for connecting to one member, and for one call.
func withMemberTimeout(ctx context.Context, url string) (context.Context, context.CancelFunc) {
	return lookup.New(lookup.Config{}).WithTimeout(ctx, url, memberTimeout)
}

// checkSpace returns the reason why the destination would soon refuse writes, or "" if there is room. Unreachable
// members are skipped.
func checkSpace(ctx context.Context, to Endpoint) string {
	// Ask every member: each has its own quota, and an alarm on one stops all writes.
	for _, url := range to.URLs {
		callCtx, cancel := withMemberTimeout(ctx, url)
		st, err := Status(callCtx, to.only(url))
		cancel()
		if err == nil && st.NoRoom != "" {
			return url + ": " + st.NoRoom
		}
	}
	return ""
}

// noSpaceError converts a reason returned by checkSpace into an error. It returns nil for "".
func noSpaceError(reason string) error {
	if reason == "" {
		return nil
	}
	return fmt.Errorf("the destination cluster is low on storage quota: %s", reason)
}

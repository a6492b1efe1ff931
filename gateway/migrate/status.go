package migrate

import (
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// Status returns the progress of the migration at the destination. It fails with the gRPC code Unimplemented if the
// server is not Pebbledash.
func Status(ctx context.Context, to Endpoint) (*migrationpb.StatusResponse, error) {
	c, st, err := firstAnswering(ctx, to)
	if err == nil {
		c.close()
	}
	return st, err
}

// Abort abandons a migration. It returns the same errors as Status. It also returns FailedPrecondition if no
// migration is running.
func Abort(ctx context.Context, to Endpoint) error {
	c, _, err := firstAnswering(ctx, to)
	if err != nil {
		return err
	}
	defer c.close()
	_, err = c.migration.Abort(ctx, &migrationpb.AbortRequest{})
	return err
}

// firstAnswering tries the members in order, and connects to the first one that reports its status.
func firstAnswering(ctx context.Context, e Endpoint) (*cluster, *migrationpb.StatusResponse, error) {
	for n := range len(e.URLs) - 1 {
		callCtx, cancel := withMemberTimeout(ctx, e.URLs[n])
		c, st, err := askStatus(callCtx, e, n)
		cancel()
		if err == nil || !isTransient(err) {
			return c, st, err
		}
	}
	return askStatus(ctx, e, len(e.URLs)-1)
}

// askStatus connects to the nth member, and returns the connection and the member's status.
func askStatus(ctx context.Context, e Endpoint, n int) (*cluster, *migrationpb.StatusResponse, error) {
	c, err := connect(ctx, e, n)
	if err != nil {
		return nil, nil, explainRefusal(err)
	}
	st, err := c.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		c.close()
		return nil, nil, explainRefusal(err)
	}
	return c, st, nil
}

// explainRefusal adds the remedy to a refusal by the destination.
func explainRefusal(err error) error {
	if isRefusal(err) {
		return fmt.Errorf("%w; set --to-user: during a migration the destination has the source's users, with their passwords as last copied", err)
	}
	return err
}

package mirror

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// maxShownBytes is the size of the largest value that readKeys spells out.
const maxShownBytes = 200

// readKeys returns a line for each key at the revision. Pass 0 for the current one.
func readKeys(ctx context.Context, c *clientv3.Client, revision int64, options ...clientv3.OpOption) (string, error) {
	r, err := c.Get(ctx, "\x00", append(options, clientv3.WithFromKey(), clientv3.WithRev(revision))...)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	for _, kv := range r.Kvs {
		if len(kv.Value) > maxShownBytes {
			kv.Value = fmt.Appendf(nil, "%d bytes with the checksum %x", len(kv.Value), crc32.ChecksumIEEE(kv.Value))
		}
		fmt.Fprintf(&text, "%q=%q created=%d modified=%d version=%d lease=%x\n", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
	}
	return text.String(), nil
}

// readLeases returns a line for each lease, with the TTL of its grant.
func readLeases(ctx context.Context, c *clientv3.Client) (string, error) {
	r, err := c.Leases(ctx)
	if err != nil {
		return "", err
	}
	var lines []string
	for _, l := range r.Leases {
		ttl, err := c.TimeToLive(ctx, l.ID)
		if err != nil {
			return "", err
		}
		lines = append(lines, fmt.Sprintf("lease %x of %d s\n", l.ID, ttl.GrantedTTL))
	}
	slices.Sort(lines)
	return strings.Join(lines, ""), nil
}

// readUsers returns a line for each user and each role.
func readUsers(ctx context.Context, c *clientv3.Client) (string, error) {
	var text strings.Builder
	status, err := c.AuthStatus(ctx)
	if err != nil {
		return "", err
	}
	fmt.Fprintf(&text, "authentication: %t\n", status.Enabled)
	users, err := c.UserList(ctx)
	if err != nil {
		return "", err
	}
	for _, name := range users.Users {
		user, err := c.UserGet(ctx, name)
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&text, "user %s: %v\n", name, user.Roles)
	}
	roles, err := c.RoleList(ctx)
	if err != nil {
		return "", err
	}
	for _, name := range roles.Roles {
		role, err := c.RoleGet(ctx, name)
		if err != nil {
			return "", err
		}
		if name == "root" {
			role.Perm = nil // etcd 3.5 does not list the permission that this role implies.
		}
		fmt.Fprintf(&text, "role %s: %v\n", name, role.Perm)
	}
	return text.String(), nil
}

// contents is all that a store holds now.
type contents struct{ keys, leases, users string }

func readContents(ctx context.Context, c *clientv3.Client) (all contents, err error) {
	if all.keys, err = readKeys(ctx, c, 0); err != nil {
		return all, err
	}
	if all.leases, err = readLeases(ctx, c); err != nil {
		return all, err
	}
	all.users, err = readUsers(ctx, c)
	return all, err
}

// checkSameContents returns an error if the two stores differ now.
func checkSameContents(ctx context.Context, source, mirror *clientv3.Client) error {
	want, err := readContents(ctx, source)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	got, err := readContents(ctx, mirror)
	if err != nil {
		return fmt.Errorf("mirror: %w", err)
	}
	if got != want {
		return fmt.Errorf("the source has\n%v\nbut the mirror has\n%v", want, got)
	}
	return nil
}

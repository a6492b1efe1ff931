package auth

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

// These are the names of the buckets and rows that hold auth data in etcd's snapshot files.
const (
	bucketAuth  = "auth"
	bucketUsers = "authUsers"
	bucketRoles = "authRoles"

	rowEnabled  = "authEnabled"
	rowRevision = "authRevision"
)

// Buckets returns the state in etcd's format, by bucket and key. It omits the signing secret, so
// that a snapshot cannot be used to forge tokens.
func (st *State) Buckets() (map[string]map[string][]byte, error) {
	enabled := byte(0)
	if st.enabled {
		enabled = 1
	}
	users := map[string][]byte{}
	roles := map[string][]byte{}
	for name, u := range st.users {
		data, err := proto.Marshal(&authpb.User{
			Name: []byte(name), Password: u.Password, Roles: u.Roles,
			Options: &authpb.UserAddOptions{NoPassword: u.NoPassword},
		})
		if err != nil {
			return nil, fmt.Errorf("auth: cannot encode user %q in etcd's format: %w", name, err)
		}
		users[name] = data
	}
	for name, r := range st.roles {
		role := &authpb.Role{Name: []byte(name)}
		for _, p := range r.Permissions {
			role.KeyPermission = append(role.KeyPermission, &authpb.Permission{
				PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.End,
			})
		}
		data, err := proto.Marshal(role)
		if err != nil {
			return nil, fmt.Errorf("auth: cannot encode role %q: %w", name, err)
		}
		roles[name] = data
	}
	return map[string]map[string][]byte{
		bucketAuth: {
			rowEnabled:  {enabled},
			rowRevision: binary.BigEndian.AppendUint64(nil, st.revision),
		},
		bucketUsers: users, bucketRoles: roles,
	}, nil
}

// FromBuckets converts the auth data in etcd's bbolt buckets to rows of our auth table, in a fixed order. It returns no
// rows if auth was never configured. The secret for signing tokens is created later, at the first login.
func FromBuckets(buckets map[string]map[string][]byte) ([]Write, error) {
	users := buckets[bucketUsers]
	roles := buckets[bucketRoles]
	m := metaRow{Revision: firstRevision}
	if row := buckets[bucketAuth][rowRevision]; len(row) == 8 {
		m.Revision = max(m.Revision, binary.BigEndian.Uint64(row))
	} else if len(row) > 0 {
		return nil, fmt.Errorf("auth: etcd's stored auth revision is malformed: %x", row)
	}
	if row := buckets[bucketAuth][rowEnabled]; len(row) == 1 {
		m.Enabled = row[0] == 1
	} else if len(row) > 0 {
		return nil, fmt.Errorf("auth: key %s in etcd's auth bucket has an invalid value: %x", rowEnabled, row)
	}
	if len(users) == 0 && len(roles) == 0 && m == (metaRow{Revision: firstRevision}) {
		return nil, nil
	}
	writes := []Write{row(metaKey, m)}
	for _, name := range slices.Sorted(maps.Keys(roles)) {
		var from authpb.Role
		if err := proto.Unmarshal(roles[name], &from); err != nil {
			return nil, fmt.Errorf("auth: cannot decode role %q: %w", name, err)
		}
		to := Role{Name: name}
		for _, p := range from.KeyPermission {
			to.Permissions = append(to.Permissions, Permission{PermissionType(p.PermType), p.Key, p.RangeEnd})
		}
		writes = append(writes, row(rolePrefix+name, to))
	}
	for _, name := range slices.Sorted(maps.Keys(users)) {
		var from authpb.User
		if err := proto.Unmarshal(users[name], &from); err != nil {
			return nil, fmt.Errorf("auth: cannot decode etcd user %q: %w", name, err)
		}
		slices.Sort(from.Roles)
		writes = append(writes, row(userPrefix+name, User{
			Name: name, Password: from.Password, NoPassword: from.Options.GetNoPassword(),
			Roles: from.Roles, PasswordRevision: m.Revision,
		}))
	}
	return writes, nil
}

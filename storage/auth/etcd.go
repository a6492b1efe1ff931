package auth

import (
	"encoding/binary"
	"encoding/json"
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
	// rowDates holds a grantDates, if any grant has a date. etcd ignores this row.
	rowDates = "pebbledashGrantDates"
)

// grantDates holds what etcd's users and roles have no fields for. Its JSON form is part of the file format.
type grantDates struct {
	// Revision is the auth revision to which the dates belong. They are void if etcd has changed users or roles since.
	Revision uint64 `json:"revision"`
	// Users has the RolesSince of users.
	Users map[string]map[string]int64 `json:"users,omitempty"`
	// Roles has the RangesSince of roles.
	Roles map[string]map[string]int64 `json:"roles,omitempty"`
}

func (st *State) grantDates() grantDates {
	dates := grantDates{Revision: st.revision, Users: map[string]map[string]int64{}, Roles: map[string]map[string]int64{}}
	for name, u := range st.users.all {
		if len(u.RolesSince) > 0 {
			dates.Users[name] = u.RolesSince
		}
	}
	for name, r := range st.roles.all {
		if len(r.RangesSince) > 0 {
			dates.Roles[name] = r.RangesSince
		}
	}
	return dates
}

// Buckets returns the state in etcd's format, by bucket and key. It omits the signing secret, so
// that a snapshot cannot be used to forge tokens.
func (st *State) Buckets() (map[string]map[string][]byte, error) {
	var users []*authpb.User
	var roles []*authpb.Role
	for name, u := range st.users.all {
		users = append(users, &authpb.User{
			Name: []byte(name), Password: u.Password, Roles: u.Roles,
			Options: &authpb.UserAddOptions{NoPassword: u.NoPassword},
		})
	}
	for name, r := range st.roles.all {
		role := &authpb.Role{Name: []byte(name)}
		for _, p := range r.Permissions {
			role.KeyPermission = append(role.KeyPermission, &authpb.Permission{
				PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.End,
			})
		}
		roles = append(roles, role)
	}
	buckets, err := ToBuckets(st.enabled, st.revision, users, roles)
	if dates := st.grantDates(); err == nil && len(dates.Users)+len(dates.Roles) > 0 {
		buckets[bucketAuth][rowDates] = row(rowDates, dates).Value
	}
	return buckets, err
}

// ToBuckets returns users and roles in etcd's format, by bucket and key.
func ToBuckets(isEnabled bool, revision uint64, users []*authpb.User, roles []*authpb.Role) (_ map[string]map[string][]byte, err error) {
	enabled := byte(0)
	if isEnabled {
		enabled = 1
	}
	buckets := map[string]map[string][]byte{
		bucketAuth: {rowEnabled: {enabled}, rowRevision: binary.BigEndian.AppendUint64(nil, revision)}, bucketUsers: {}, bucketRoles: {},
	}
	for _, u := range users {
		if buckets[bucketUsers][string(u.Name)], err = proto.Marshal(u); err != nil {
			return nil, fmt.Errorf("auth: cannot encode user %q in etcd's format: %w", u.Name, err)
		}
	}
	for _, r := range roles {
		if buckets[bucketRoles][string(r.Name)], err = proto.Marshal(r); err != nil {
			return nil, fmt.Errorf("auth: cannot encode role %q: %w", r.Name, err)
		}
	}
	return buckets, nil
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
	var dates grantDates
	if row := buckets[bucketAuth][rowDates]; len(row) > 0 {
		if err := json.Unmarshal(row, &dates); err != nil {
			return nil, fmt.Errorf("auth: cannot decode the dates of grants: %w", err)
		}
	}
	if dates.Revision != m.Revision {
		dates = grantDates{}
	}
	writes := []Write{row(metaKey, m)}
	for _, name := range slices.Sorted(maps.Keys(roles)) {
		var from authpb.Role
		if err := proto.Unmarshal(roles[name], &from); err != nil {
			return nil, fmt.Errorf("auth: cannot decode role %q: %w", name, err)
		}
		to := Role{Name: name, RangesSince: dates.Roles[name]}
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
			Roles: from.Roles, RolesSince: dates.Users[name], PasswordRevision: m.Revision,
		}))
	}
	return writes, nil
}

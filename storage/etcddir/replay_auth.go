package etcddir

import (
	"cmp"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

func changesUsers(r *pb.InternalRaftRequest) bool {
	return r.AuthEnable != nil || r.AuthDisable != nil || r.AuthUserAdd != nil || r.AuthUserDelete != nil ||
		r.AuthUserChangePassword != nil || r.AuthUserGrantRole != nil || r.AuthUserRevokeRole != nil ||
		r.AuthRoleAdd != nil || r.AuthRoleDelete != nil || r.AuthRoleGrantPermission != nil || r.AuthRoleRevokePermission != nil
}

func loadUsers(tables snapshot.Tables) (*auth.State, error) {
	writes, err := auth.FromBuckets(tables)
	if err != nil {
		return nil, err
	}
	rows := map[string][]byte{}
	for _, w := range writes {
		rows[w.Key] = w.Value
	}
	return auth.Load(1, rows)
}

// checkPermitted returns an error unless every version of etcd permits the request. etcd checks permissions when it
// applies an entry, and its patch releases have added checks.
func (r *replay) checkPermitted(request *pb.InternalRaftRequest) (err error) {
	if !r.users.Enabled() || (request.Txn == nil && request.LeaseRevoke == nil) {
		return nil
	}
	user := auth.Identity{User: request.Header.GetUsername(), Revision: request.Header.GetAuthRevision()}
	leased := r.attachedTo(request.LeaseRevoke.GetID())
	if user.Revision < r.users.Revision() {
		return errors.New("the users have changed since the login")
	}
	for _, a := range accesses(request.Txn) {
		if a.reads {
			err = cmp.Or(err, r.users.CheckRange(user, a.key, a.end))
		}
		if a.puts || a.deletes {
			err = cmp.Or(err, r.users.CheckDelete(user, a.key, a.end))
		}
		leased = append(leased, r.attachedTo(a.lease)...)
	}
	for _, v := range leased {
		err = cmp.Or(err, r.users.CheckPut(user, v.Key))
	}
	return err
}

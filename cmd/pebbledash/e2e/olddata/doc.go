// Package olddata opens the stored data of each release in benchmarks/peers/releases.txt, and compares it with what that
// release has reported. It runs no old program. pkg/testing/olddata has these files of a release:
//
//	view.json       what a client saw in the end
//	stopped/        the data directory of a single member
//	killed/         the same member, killed with its last writes only in the raft log
//	snapshot.db     its snapshot
//	plain/          its backup repository
//	encrypted/      the same with the key in backup.key, if the release can encrypt
//	cluster/        view.json and three killed members, if the release has a format below 7
//
// This command builds a release, and stores its files:
//
//	go test ./cmd/pebbledash/e2e/olddata -timeout=1h -run TestReleases/COMMIT -store
//
// The files must stay valid, so leases last a hundred years, and the history has its longest retention.
package olddata

package cluster

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestScripts runs the scripts in testdata. The members are called m1, m2, ..., and have addresses before they are
// started. In the input of a command, $m1 is a member's ID, $m1.peer its peer URL, and $m1.client its client URL.
// $leader and $follower are the results of the last `leader` command. The commands are:
//
//	cluster    n=3 [tls]: starts a new cluster of n members. The input lists extra
//	           server flags, which also apply to members that start later. Option:
//	             without=m3   m3 belongs to the cluster, but is not started
//	start      m4...: starts new or stopped members. The input lists extra server flags. Options:
//	             says=TEXT    expects the member to log TEXT and not serve; write _ for a space
//	             strange      uses certificates from another CA
//	             new          passes --initial-cluster-state=new
//	etcdctl    runs etcdctl once for each input line. Options:
//	             at=m1,...    contacts these members instead of all running members
//	             retry=TEXT   repeats a line while its output contains TEXT
//	leader     waits until all running members report the same leader, which must
//	           be a running voter
//	hashes     compares the hash of all members at the current revision
//	stop       m1...: SIGTERM, and waits until they have exited
//	kill       m1...: SIGKILL
//	wipe       m1...: removes the data of members that have exited
//	move       m1...: gives members another peer URL, for their next start
//	exits      m1: waits until a member has exited by itself
//	handover   restarts the leader, and checks that it exits and is replaced within half
//	           an election timeout; needs --election-timeout
//	fill       key=/registry/pods/ size=100000: puts keys with this prefix until a put is refused,
//	           and prints the error
//	shrink     deletes what fill has put, compacts at the newest revision, and defragments
//	put        n=1000 size=100: puts keys of all groups
func TestScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("starts dozens of members")
	}
	binary := server.Program(t)
	ctl := server.Peer(t, "etcdctl")
	scripts, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	for _, path := range scripts {
		name := strings.TrimSuffix(filepath.Base(path), ".txt")
		if binary.Target == server.Etcd && strings.HasPrefix(name, "pebbledash") {
			continue
		}
		t.Run(name, func(t *testing.T) {
			s := newSession(t, binary, ctl.Path)
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
				t.Helper()
				s.t = t
				out := s.command(t, d)
				t.Logf("%s: %s\n%s----\n%s", d.Pos, d.Cmd, d.Input, out)
				return out
			})
		})
	}
}

// command runs one command of a script.
func (s *session) command(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	switch d.Cmd {
	case "cluster":
		n := 3
		without := ""
		d.MaybeScanArgs(t, "n", &n)
		d.MaybeScanArgs(t, "without", &without)
		s.flags = strings.Fields(s.expand(d.Input))
		return s.newCluster(n, d.HasArg("tls"), without)
	case "start":
		var says string
		d.MaybeScanArgs(t, "says", &says)
		flags := strings.Fields(s.expand(d.Input))
		if d.HasArg("strange") {
			flags = append(flags, newAuthority(t, s.folder).flags()...)
		}
		state := "existing"
		if d.HasArg("new") {
			state = "new"
		}
		return s.start(names(d), state, flags, strings.ReplaceAll(says, "_", " "))
	case "etcdctl":
		var at, retry string
		d.MaybeScanArgs(t, "at", &at)
		d.MaybeScanArgs(t, "retry", &retry)
		var out strings.Builder
		for line := range strings.Lines(d.Input) {
			out.WriteString(s.etcdctl(strings.TrimSuffix(line, "\n"), at, strings.ReplaceAll(retry, "_", " ")))
		}
		return out.String()
	case "leader":
		return s.awaitLeader()
	case "hashes":
		return s.hashes()
	case "stop":
		return s.each(names(d), "is gone", s.stop)
	case "kill":
		return s.each(names(d), "is gone", func(m *member) error { return m.srv.Kill() })
	case "wipe":
		return s.each(names(d), "has no data", s.wipe)
	case "move":
		return s.each(names(d), "has another peer URL", s.swapPeerURL)
	case "exits":
		return s.awaitExit(names(d)[0])
	case "handover":
		return s.handover()
	case "put":
		n := 1000
		size := 100
		d.MaybeScanArgs(t, "n", &n)
		d.MaybeScanArgs(t, "size", &size)
		return s.put(n, size)
	case "fill":
		key := "/registry/pods/"
		size := 100_000
		d.MaybeScanArgs(t, "key", &key)
		d.MaybeScanArgs(t, "size", &size)
		return s.fill(key, size)
	case "shrink":
		return s.shrink()
	default:
		d.Fatalf(t, "unknown command %s", d.Cmd)
		return ""
	}
}

// names returns the arguments of a command that are member names.
func names(d *datadriven.TestData) []string {
	var members []string
	for _, a := range d.CmdArgs {
		if len(a.Vals) == 0 && !slices.Contains([]string{"tls", "strange", "new"}, a.Key) {
			members = append(members, a.Key)
		}
	}
	return members
}

package rows

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// A command's script has these variables:
//
//	PROGRAM   pebbledash, or etcdutl
//	AT        the flag that names the member
//	REVISION  the store's Revision
//	KEPT      a folder for all calls on this store, with the files below
//	NEW       a path that does not exist, and is removed after the call
//
// These scripts make the files that other scripts read, unless they exist.
const (
	makeSnapshot   = `[ -e $KEPT/snapshot ] || $ETCDCTL $AT snapshot save $KEPT/snapshot`
	makeDirectory  = makeSnapshot + `; [ -e $KEPT/data ] || $PROGRAM snapshot restore $KEPT/snapshot --data-dir=$KEPT/data`
	makeRepository = `[ -e $KEPT/backups ] || $PROGRAM backup create $AT --allow-unencrypted --repository=$KEPT/backups`
)

func commands() (all []*Row) {
	add := func(kind Row, needs string, scripts ...string) {
		for _, script := range scripts {
			r := kind
			r.Name = "command " + strings.NewReplacer(" $AT", "", "$KEPT/", "", "$PROGRAM ", "", " --allow-unencrypted", "").Replace(script)
			r.Script = "$PROGRAM " + script
			r.IsExclusive = true
			r.open = func(ctx context.Context, s *Session) error { return s.runScript(ctx, needs, 0) }
			r.clean = func(_ context.Context, s *Session, n int64) error { return os.RemoveAll(s.newPath(n)) }
			all = append(all, &r)
		}
	}
	fixed := Row{IsOwn: true}
	grows := Row{IsOwn: true, Grows: true}
	add(Row{}, "", "version", "completion bash")
	add(Row{}, makeSnapshot, "snapshot status $KEPT/snapshot", "snapshot restore $KEPT/snapshot --data-dir=$NEW")
	add(fixed, "", "man", "backup keygen $NEW", "members wait ${AT#*=}", "quota list $AT", "status $AT --wait",
		"quota set $AT default 64Gi && $PROGRAM quota unset $AT default",
		"history versions $AT pods/pod-000000 -n ns-0000", "history diff $AT things.example.com/thing-0 -n default --from=$REVISION",
		"history changes $AT pods -n ns-0003 --from=$REVISION", "history manifests $AT -n default --at=$REVISION")
	add(grows, "", "find $AT item-777", "history changes $AT -A --from=$REVISION", "history purge $AT pods/pod-000000 -n ns-0000 --dry-run",
		"backup create $AT --allow-unencrypted --repository=$NEW")
	add(fixed, makeRepository, "backup list --repository=$KEPT/backups", "backup prune --repository=$KEPT/backups --keep=1")
	add(grows, makeRepository, "backup verify --repository=$KEPT/backups", "backup rehearse --repository=$KEPT/backups",
		"backup restore latest --repository=$KEPT/backups --data-dir=$NEW")
	add(grows, makeSnapshot, "restore $KEPT/snapshot -- --data-dir=$NEW")
	add(fixed, makeDirectory, "groups $KEPT/data")
	add(grows, makeDirectory, "dump $KEPT/data", "verify $KEPT/data", "salvage $KEPT/data $NEW")
	return all
}

func (s *Session) newPath(n int64) string { return filepath.Join(s.Folder, fmt.Sprint("new-", n)) }

func (s *Session) runScript(ctx context.Context, script string, n int64) error {
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + s.Folder, "TMPDIR=" + s.Folder, "PROGRAM=" + s.Program, "ETCDCTL=" + s.Etcdctl,
		"AT=--endpoints=" + s.URL, fmt.Sprint("REVISION=", s.Store.Revision), "KEPT=" + s.Folder, "NEW=" + s.newPath(n),
	}
	var messages strings.Builder
	cmd.Stderr = &messages
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %.300s", err, strings.TrimSpace(messages.String()))
	}
	return nil
}

package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// QuorumLostPath is the page that answers 200 if a member may be made the only one, and otherwise 409 with the reason.
const QuorumLostPath = "/quorum/lost"

func newMembersRecover() *cobra.Command {
	cmd := subcommand.New("recover <data-dir> <metrics URL>", "Make a running member without a quorum the only member, at its next start")
	cmd.Long = `Makes the member's next start, and only that one, act as with --force-new-cluster.
Restart the member within ten minutes. It must be running, and have no quorum. It asks
the other members now and at that start, and refuses if they can do without it.

Writes that only the other members had are lost. Never start those members with
their old data again.`
	dryRun := cmd.Flags().Bool("dry-run", false, "Only check that the quorum is lost.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 2 {
			return subcommand.UsageError{Err: errors.New("expected the member's data directory and its metrics URL, such as http://127.0.0.1:2381")}
		}
		dir := filepath.Clean(args[0])
		if member.FilesDir(dir) == dir && filepath.Base(dir) == member.FolderName {
			dir = filepath.Dir(dir)
		}
		switch hasData, err := member.HoldsMember(dir); {
		case err != nil:
			return err
		case !hasData:
			return fmt.Errorf("%s contains no member data: choose a member that has kept its data", dir)
		}
		if err := checkQuorumLost(cmd.Context(), strings.TrimSuffix(args[1], "/")+QuorumLostPath); err != nil {
			return err
		}
		if idle, err := member.OpenForSalvage(member.DataDirConfig{Dir: dir}); err == nil {
			return errors.Join(fmt.Errorf("no member runs on %s: give the directory of the member at %s", dir, args[1]), idle.Close())
		}
		if err := unix.Access(dir, unix.W_OK); err != nil {
			return fmt.Errorf("cannot write to %s: %w; run this command as the member's user, on a writable mount", dir, err)
		}
		if *dryRun {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "the quorum is lost; without --dry-run this member would remove all other members at its next start")
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, member.RequestName), nil, 0o600); err != nil {
			return err
		}
		if err := engine.SyncDir(engine.OSFS(), dir); err != nil {
			return err
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), "restart this member within ten minutes; it will then remove all other members")
		return err
	}
	return cmd
}

func checkQuorumLost(ctx context.Context, url string) error {
	const (
		unknown        = "cannot tell whether this member has a quorum"
		maxReasonBytes = 4 << 10
	)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	answer, err := (&http.Client{Timeout: probeTimeout}).Do(request)
	if err != nil {
		return fmt.Errorf("%s; check that it runs: %w", unknown, err)
	}
	defer answer.Body.Close()
	switch reason, err := io.ReadAll(io.LimitReader(answer.Body, maxReasonBytes)); {
	case answer.StatusCode == http.StatusOK:
		return err
	case answer.StatusCode == http.StatusConflict && err == nil:
		return fmt.Errorf("the member refuses: %q", bytes.TrimSpace(reason))
	}
	return fmt.Errorf("%s: %s answers %s; check the URL, and that the member runs this version", unknown, url, answer.Status)
}

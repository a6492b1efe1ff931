package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// newBackupCommand returns the command "backup".
func newBackupCommand(environ []string) *cobra.Command {
	cmd := newSubcommand("backup", "Back up a cluster to a directory or an S3 bucket, and restore any moment")
	cmd.Long = `Keeps backups of a running cluster in a repository: a directory or an S3 bucket. "create" adds
one backup. "follow" takes backups on a schedule and stores every change between them, so that
"restore" can return to any moment. For etcd's own format, use "pebbledash snapshot".

S3 credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a web identity,
~/.aws/credentials, or the role of the container or the instance, in this order.`
	cmd.AddCommand(newBackupCreate(environ), newBackupFollow(environ), newBackupList(environ), newBackupVerify(environ),
		newBackupRestore(environ), newBackupPrune(environ), newBackupKeygen())
	refuseUnknownSubcommands(cmd, "use pebbledash backup create to take a backup")
	return cmd
}

// repositoryFlags are the flags that locate a backup repository and give access to it.
type repositoryFlags struct {
	environ                           []string
	location, keyFile                 string
	s3Endpoint, s3Region, s3Authority string
	s3PathStyle                       bool
}

func addRepositoryFlags(cmd *cobra.Command, environ []string) *repositoryFlags {
	f, fs := &repositoryFlags{environ: environ}, cmd.Flags()
	fs.StringVar(&f.location, "repository", "", "Directory, or s3://bucket/prefix. Required. [$PEBBLEDASH_REPOSITORY]")
	fs.StringVar(&f.keyFile, "encryption-key-file", "", "File with the repository's encryption key, in the format of "+
		"the age tool; see \"backup keygen\". [$PEBBLEDASH_ENCRYPTION_KEY_FILE]")
	fs.StringVar(&f.s3Endpoint, "s3-endpoint", "", "URL of the S3 service, if it is not Amazon's. [$AWS_ENDPOINT_URL]")
	fs.StringVar(&f.s3Region, "s3-region", "", "Region of the bucket. If empty, the region is detected automatically. [$AWS_REGION]")
	fs.StringVar(&f.s3Authority, "s3-cacert", "", "File with the CA certificates used to verify the S3 service's "+
		"certificate. [$AWS_CA_BUNDLE]")
	fs.BoolVar(&f.s3PathStyle, "s3-path-style", false, "Always use path-style URLs, which have the bucket name in the "+
		"path instead of the host name.")
	return f
}

func (f *repositoryFlags) getenv(name string) string {
	for _, e := range slices.Backward(f.environ) {
		if value, ok := strings.CutPrefix(e, name+"="); ok {
			return value
		}
	}
	return ""
}

func (f *repositoryFlags) config() (cfg backup.Config, err error) {
	if path := cmp.Or(f.keyFile, f.getenv("PEBBLEDASH_ENCRYPTION_KEY_FILE")); path != "" {
		if cfg.Key, err = readBackupKey(path); err != nil {
			return cfg, configError{fmt.Errorf("--encryption-key-file: %w", err)}
		}
	}
	location := cmp.Or(f.location, f.getenv("PEBBLEDASH_REPOSITORY"))
	switch {
	case location == "":
		return cfg, usageError{errors.New("no repository specified; set --repository")}
	case strings.HasPrefix(location, s3.Scheme):
		cfg.Store, err = f.bucket(location)
		return cfg, err
	case strings.Contains(location, "://"), strings.HasPrefix(location, "s3:"):
		return cfg, usageError{errors.New("--repository must be a directory or s3://bucket/prefix")}
	case f.s3Endpoint+f.s3Region+f.s3Authority != "" || f.s3PathStyle:
		return cfg, usageError{errors.New("the --s3 flags need --repository=s3://bucket/prefix")}
	}
	cfg.Dir = location
	return cfg, nil
}

func (f *repositoryFlags) bucket(location string) (_ *s3.Bucket, err error) {
	cfg := s3.Config{
		Location: location, PathStyle: f.s3PathStyle, Getenv: f.getenv, Clock: clock.Real{},
		Endpoint: cmp.Or(f.s3Endpoint, f.getenv("AWS_ENDPOINT_URL_S3"), f.getenv("AWS_ENDPOINT_URL")),
		Region:   cmp.Or(f.s3Region, f.getenv("AWS_REGION"), f.getenv("AWS_DEFAULT_REGION")),
	}
	path := f.s3Authority
	if !strings.HasPrefix(cfg.Endpoint, "http://") {
		path = cmp.Or(path, f.getenv("AWS_CA_BUNDLE"))
	}
	if path != "" {
		if cfg.RootCAs, err = pemfile.Authorities(path); err != nil {
			return nil, configError{fmt.Errorf("--s3-cacert: %w", err)}
		}
	}
	bucket, err := s3.New(cfg)
	if err != nil {
		return nil, usageError{err}
	}
	return bucket, nil
}

func readBackupKey(path string) (*backup.Key, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	return backup.ParseKey(file)
}

// open opens the repository with the given function, which is backup.Open or backup.OpenOrCreate.
func (f *repositoryFlags) open(ctx context.Context, open func(context.Context, backup.Config) (*backup.Repository, error)) (*backup.Repository, error) {
	cfg, err := f.config()
	if err != nil {
		return nil, err
	}
	return open(ctx, cfg)
}

// A command that reads the repository waits up to readLockWait for a running "backup prune" to finish.
const (
	readLockWait  = time.Minute
	readLockPause = 100 * time.Millisecond
)

// read calls fn with the repository and its [backup.Catalog].
func (f *repositoryFlags) read(ctx context.Context, fn func(*backup.Repository, *backup.Catalog) error) error {
	r, err := f.open(ctx, backup.Open)
	if err != nil {
		return err
	}
	lock, err := r.Lock(ctx, backup.ToRead)
	for began := time.Now(); errors.Is(err, backup.ErrInUse) && time.Since(began) < readLockWait && ctx.Err() == nil; {
		time.Sleep(readLockPause)
		lock, err = r.Lock(ctx, backup.ToRead)
	}
	if err != nil {
		return err
	}
	c, err := r.Catalog(ctx)
	if err == nil {
		err = fn(r, c)
	}
	return errors.Join(err, lock.Close())
}

// writeOut adds the --write-out flag to cmd, with formats[0] as the default. It also installs the given function as the
// command's action. That function receives the chosen format.
func writeOut(cmd *cobra.Command, formats []string, run func(cmd *cobra.Command, args []string, format string) error) {
	format := cmd.Flags().StringP("write-out", "w", formats[0], "Format of the output: "+strings.Join(formats, ", ")+".")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !slices.Contains(formats, *format) {
			return usageError{fmt.Errorf("--write-out: format %q is not supported by %s; use one of %s", *format, cmd.Name(), strings.Join(formats, ", "))}
		}
		return run(cmd, args, *format)
	}
}

func newBackupKeygen() *cobra.Command {
	cmd := newSubcommand("keygen <filename>", "Write a new key for --encryption-key-file")
	cmd.Long = `Writes a new encryption key (an "age" identity) to a file. The file must not exist yet.
Keep a copy of the key outside the cluster and the repository: without the key, the backups
cannot be read.`
	cmd.Args = oneFile
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		content, err := backup.NewKeyFile()
		if err != nil {
			return err
		}
		file, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = file.WriteString(content)
		return errors.Join(err, file.Sync(), file.Close())
	}
	return cmd
}

// addRetentionFlags adds the --keep flags, which set the fields of r. The current values are the defaults.
func addRetentionFlags(fs *pflag.FlagSet, r *backup.Retention) {
	fs.IntVar(&r.Last, "keep", r.Last, "Number of most recent backups to keep. Any point in time since the oldest of "+
		"these backups can still be restored.")
	fs.DurationVar(&r.Within, "keep-within", r.Within, "How far back to keep every point in time restorable, measured "+
		"from the newest backup.")
	fs.IntVar(&r.Hourly, "keep-hourly", r.Hourly, "Number of hourly backups to keep (the last backup of each hour).")
	fs.IntVar(&r.Daily, "keep-daily", r.Daily, "Number of daily backups to keep (the last backup of each day).")
	fs.IntVar(&r.Weekly, "keep-weekly", r.Weekly, "Keep one backup for each of this many weeks.")
}

func newBackupPrune(environ []string) *cobra.Command {
	cmd := newSubcommand("prune", "Delete old backups and changes from a repository")
	cmd.Long = `Deletes the backups that no --keep flag selects. It also deletes the files and changes that no
remaining backup needs. It always keeps the newest backup, and the one that "restore latest" would
use. --keep-hourly, --keep-daily and --keep-weekly count only the hours, days and weeks that have a
backup.`
	cmd.Args = noArguments
	where := addRepositoryFlags(cmd, environ)
	var retention backup.Retention
	addRetentionFlags(cmd.Flags(), &retention)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if retention == (backup.Retention{}) && !cmd.Flags().Changed("keep") {
			return usageError{errors.New("at least one of --keep, --keep-within, --keep-hourly, --keep-daily and --keep-weekly is required")}
		}
		r, err := where.open(cmd.Context(), backup.Open)
		if err != nil {
			return err
		}
		ids, err := r.IDs(cmd.Context())
		if err != nil {
			return err
		}
		if len(ids) == 0 {
			// Do not prune if no backup was found, because all files would count as unused and be deleted. The files
			// may be needed: the backups' manifests could be on an unmounted volume, or not copied yet.
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "the repository has no backup, so nothing was removed; "+
				"to delete the files of a failed first backup, empty the repository by hand")
			return err
		}
		p, err := r.Prune(cmd.Context(), retention)
		if err != nil {
			return err
		}
		for _, id := range p.Removed {
			fmt.Fprintf(cmd.OutOrStdout(), "removed backup %s\n", id)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "removed %d backups and %d unneeded files (%s)\n", len(p.Removed), p.Files, humanBytes(p.Bytes))
		return err
	}
	return cmd
}

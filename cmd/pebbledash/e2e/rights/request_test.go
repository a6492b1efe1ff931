package rights

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
)

// fetch returns the status and the body of a page. The status is "-" if the connection is refused. For a watch, fetch
// reads the initial events.
func fetch(t *testing.T, tlsConfig *tls.Config, url string) (result, body string) {
	t.Helper()
	if strings.Contains(url, "/watch/") {
		url += "?watch=true&allowWatchBookmarks=true"
	}
	resp, err := send(t.Context(), tlsConfig, http.MethodGet, url)
	if err != nil {
		return "-", ""
	}
	defer resp.Body.Close()
	var all strings.Builder
	for lines := bufio.NewReader(resp.Body); err == nil && !strings.HasPrefix(body, `{"type":"BOOKMARK"`); {
		body, err = lines.ReadString('\n')
		require.True(t, err == nil || errors.Is(err, io.EOF), "%s: %v", url, err)
		all.WriteString(body)
	}
	if strings.Contains(all.String(), countingText) {
		return fetch(t, tlsConfig, url)
	}
	return strconv.Itoa(resp.StatusCode), all.String()
}

// countingText appears on a console page that is not ready yet and must be reloaded.
const countingText = "is being counted"

// permissionErrorPattern matches etcd's permission errors by their text. Some of them have no specific gRPC code, and a
// watch reports them inside a response.
var permissionErrorPattern = regexp.MustCompile(`permission denied|user name not found|user name is empty`)

// call makes a gRPC call. request has the form "<method> <message in protobuf text format>". The result is one of:
//   - "denied" for a permission error
//   - "-" if the connection is refused
//   - "passes" for success or any other error
func (m *member) call(t *testing.T, tlsConfig *tls.Config, request string) (result, body string) {
	t.Helper()
	name, text, _ := strings.Cut(request, " ")
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.Replace(name, "/", ".", 1)))
	require.NoError(t, err, name)
	method := found.(protoreflect.MethodDescriptor)
	in := dynamicpb.NewMessage(method.Input())
	require.NoError(t, prototext.Unmarshal([]byte(text), in))

	conn, err := grpc.NewClient(strings.TrimPrefix(m.Endpoint(), "https://"), grpc.WithTransportCredentials(credentials.NewTLS(tlsConfig)))
	require.NoError(t, err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/"+name)
	if err != nil {
		return "-", ""
	}
	require.NoError(t, stream.SendMsg(in))
	answers := 1
	if name == "etcdserverpb.Watch/Watch" || method.Name() == "Versions" {
		answers++ // The first response is only a header.
	}
	for ; answers > 0 && err == nil; answers-- {
		out := dynamicpb.NewMessage(method.Output())
		err = stream.RecvMsg(out)
		require.NotEqual(t, codes.DeadlineExceeded, status.Code(err), request)
		if body = fmt.Sprint(body, out, err); permissionErrorPattern.MatchString(body) {
			return "denied", body
		}
	}
	if method.Name() == "Snapshot" {
		// Omit the body, to keep the test's output stable. Only the start of the snapshot was read, and its contents
		// vary.
		return "passes", ""
	}
	return "passes", body
}

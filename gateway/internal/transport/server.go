package transport

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Config configures a Server. Zero values select the defaults.
type Config struct {
	// Credentials perform the handshake; nil means no handshake.
	//
	// NB: if the handshake returns a net.Conn that implements syscall.Conn, the server reads only the HTTP/2 preface
	// through that net.Conn. Afterwards the server uses the socket directly. So a net.Conn that transforms the bytes,
	// as TLS does, must not implement syscall.Conn.
	Credentials credentials.TransportCredentials
	// HandshakeTimeout limits the time until the client's first SETTINGS. The default is two
	// minutes.
	HandshakeTimeout time.Duration
	// Codec encodes and decodes messages. The default is protobuf.
	Codec encoding.CodecV2
	// DecodeNoCopy, if set, decodes a request without copying. The decoded request may point into the message's bytes,
	// because the server never overwrites them. If DecodeNoCopy cannot decode a message, it must leave the request
	// empty and return false. The server then uses Codec.
	DecodeNoCopy func(message []byte, request any) bool
	// EncodeShort, if set, encodes an answer of at most MaxShort bytes and appends it to b. It returns false to fall
	// back to Codec. It runs with the connection locked.
	EncodeShort func(b []byte, answer any) ([]byte, bool)
	// Tap is called with the header of each call. It must not block.
	Tap tap.ServerInHandle
	// Unary and Stream are the interceptors that wrap the handlers.
	Unary  grpc.UnaryServerInterceptor
	Stream grpc.StreamServerInterceptor
	// Memory, if set, limits the incomplete requests and the unread messages of all connections together.
	Memory *memory.Budget
	// FlowOf, if set, names the flow with which a complete request would share Memory. A request whose flow has no room
	// waits. FlowOf gets the beginning of the encoded request, or nil, and runs with the connection locked.
	FlowOf func(method string, start []byte) uint64
	// DecodedBytes, if set, estimates the memory of a unary request once it is decoded. The request waits for that much.
	DecodedBytes func(method string, message []byte) int
	// ErrNoMemory is the status for a request that cannot wait for Memory, or has waited for WriteTimeout.
	ErrNoMemory error
	// Stalled, if set, is called for each call that is reset because its client has stopped reading or sending. The
	// callback must not block.
	Stalled func(method string)
	// HTTP serves requests other than gRPC. If it is nil, they are refused. A panic in this handler resets the
	// request's stream, and is not logged.
	HTTP http.Handler
	// MaxMessageBytes limits the size of a received message. The default is 4 MiB.
	MaxMessageBytes int
	// MaxStreams limits the concurrent calls of a connection. Zero means no limit.
	MaxStreams uint32
	// KeepaliveMinTime is the minimum time between a client's pings. The default is five minutes.
	KeepaliveMinTime time.Duration
	// KeepaliveInterval is how long a client may be silent before it is pinged. The default is two hours.
	KeepaliveInterval time.Duration
	// KeepaliveTimeout is how long a client may take to answer a ping. The default is 20 seconds.
	KeepaliveTimeout time.Duration
	// WriteTimeout is how long the server waits for a client that has stopped reading. It also applies to a client that
	// stalls in the middle of a request. The default is a minute.
	WriteTimeout time.Duration
	// Workers is the number of long-lived goroutines that serve calls. More are started on demand.
	Workers int
	// Clock drives pings and connection timeouts. The default is the system clock.
	Clock clock.Clock
}

func (c Config) withDefaults() Config {
	c.HandshakeTimeout = cmp.Or(c.HandshakeTimeout, 2*time.Minute)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, 4<<20)
	c.KeepaliveMinTime = cmp.Or(c.KeepaliveMinTime, 5*time.Minute)
	c.KeepaliveInterval = cmp.Or(c.KeepaliveInterval, 2*time.Hour)
	c.KeepaliveTimeout = cmp.Or(c.KeepaliveTimeout, 20*time.Second)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, time.Minute)
	if c.Codec == nil {
		c.Codec = defaultCodec()
	}
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	if c.MaxStreams == math.MaxUint32 {
		c.MaxStreams = 0
	}
	return c
}

// Server is a gRPC server. It has only those methods of grpc.Server that are needed to register and run services.
type Server struct {
	// unreadBytes is the sum of conn.unreadBytes.
	unreadBytes atomic.Int64
	// numAccepted counts the connections so far.
	numAccepted atomic.Uint64

	// maxCorkDelay lets tests override the constant of that name.
	maxCorkDelay time.Duration

	cfg Config
	// firstWindow is the receive window with which a stream begins. An upload that waits holds this much.
	firstWindow int
	// services and methods do not change after Serve is called.
	services map[string]grpc.ServiceInfo
	methods  map[string]*method
	// batchHandler is the handler registered with HandleBatch.
	batchHandler func([]*Call)
	// streamKey is the private context key that grpc-go uses to find a call's grpc.ServerTransportStream.
	streamKey any
	// work passes calls to idle workers.
	work chan *Call
	// decompressing has an element for each message that is being decompressed. There is room for one for each processor.
	decompressing chan struct{}
	// ticks is a coarse clock in units of tickLength. It starts at 1.
	ticks      atomic.Uint32
	tickLength time.Duration

	inputs, outputs sync.Pool

	// handlers counts the running handlers.
	handlers sync.WaitGroup
	// accepting is the number of goroutines that may still add connections.
	accepting sync.WaitGroup
	// stopping is closed when the server begins to stop, and stopped is closed when it has finished stopping.
	stopping, stopped chan struct{}
	stopOnce          sync.Once
	startOnce         sync.Once

	// mu guards the fields below. Code that holds mu may close listeners, but takes no other lock of this package.
	mu         sync.Mutex
	listeners  map[net.Listener]struct{}
	conns      map[*conn]struct{}
	connClosed sync.Cond // signaled when a connection ends
	// forceStop is set by Stop, which does not wait for calls.
	forceStop bool
	// ended is set once the server is stopping and all connections are gone.
	ended bool
}

type method struct {
	name    string
	service any
	unary   *grpc.MethodDesc
	stream  *grpc.StreamDesc
	// batched is set if the method's calls go to Server.batchHandler.
	batched bool
}

// New returns a server without services. The caller must call Stop or GracefulStop.
func New(cfg Config) *Server {
	cfg = cfg.withDefaults()
	s := &Server{
		cfg: cfg, services: map[string]grpc.ServiceInfo{}, methods: map[string]*method{}, streamKey: findStreamKey(),
		work: make(chan *Call), stopping: make(chan struct{}), stopped: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{}, maxCorkDelay: maxCorkDelay,
	}
	s.firstWindow = firstWindowFor(cfg.Memory)
	s.connClosed.L = &s.mu
	s.decompressing = make(chan struct{}, runtime.GOMAXPROCS(0))
	s.inputs.New = func() any { return new(inputBuffer) }
	s.outputs.New = func() any { return new(output) }
	s.tickLength = max(min(time.Second, cfg.KeepaliveTimeout/4, cfg.KeepaliveInterval/4, cfg.WriteTimeout/4), time.Millisecond)
	s.ticks.Store(1)
	return s
}

// inTicks converts d to a number of ticks of the server's coarse clock, rounding up.
func (s *Server) inTicks(d time.Duration) uint32 {
	return uint32(min((d-1)/s.tickLength+1, math.MaxInt32))
}

// RegisterService implements grpc.ServiceRegistrar. On an invalid registration it panics, whereas a
// grpc.Server exits the process. REQUIRES: Serve was not called yet.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	if impl != nil && !reflect.TypeOf(impl).Implements(reflect.TypeOf(desc.HandlerType).Elem()) {
		panic(fmt.Sprintf("transport: %T does not implement %s", impl, desc.ServiceName))
	}
	if _, ok := s.services[desc.ServiceName]; ok {
		panic("transport: a service is registered twice: " + desc.ServiceName)
	}
	info := grpc.ServiceInfo{Metadata: desc.Metadata}
	for i := range desc.Methods {
		m := &desc.Methods[i]
		s.add(desc, impl, m.MethodName, m, nil)
		info.Methods = append(info.Methods, grpc.MethodInfo{Name: m.MethodName})
	}
	for i := range desc.Streams {
		m := &desc.Streams[i]
		s.add(desc, impl, m.StreamName, nil, m)
		info.Methods = append(info.Methods, grpc.MethodInfo{
			Name: m.StreamName, IsClientStream: m.ClientStreams, IsServerStream: m.ServerStreams,
		})
	}
	s.services[desc.ServiceName] = info
}

func (s *Server) add(desc *grpc.ServiceDesc, impl any, name string, unary *grpc.MethodDesc, stream *grpc.StreamDesc) {
	fullName := "/" + desc.ServiceName + "/" + name
	s.methods[fullName] = &method{name: fullName, service: impl, unary: unary, stream: stream}
}

// GetServiceInfo returns the registered services by name.
func (s *Server) GetServiceInfo() map[string]grpc.ServiceInfo { return maps.Clone(s.services) }

// Serve accepts connections until l fails or the server stops, and then closes l. It returns nil if the server is
// stopped while Serve is running. It returns grpc.ErrServerStopped if the server began to stop before Serve was called.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	if s.isStopping() {
		s.mu.Unlock()
		_ = l.Close()
		return grpc.ErrServerStopped
	}
	s.listeners[l] = struct{}{}
	s.accepting.Add(1)
	s.mu.Unlock()
	s.startOnce.Do(func() {
		for range s.cfg.Workers {
			go s.serveWork()
		}
		go s.tick()
	})
	err := s.accept(l)
	_ = l.Close()
	s.mu.Lock()
	delete(s.listeners, l)
	s.mu.Unlock()
	s.accepting.Done()
	if s.isStopping() {
		<-s.stopped
		return nil
	}
	return err
}

func (s *Server) isStopping() bool {
	select {
	case <-s.stopping:
		return true
	default:
		return false
	}
}

// accept accepts connections until the listener fails permanently.
func (s *Server) accept(l net.Listener) error {
	const (
		minPause = 5 * time.Millisecond
		maxPause = time.Second
	)
	pause := minPause
	for {
		nc, err := l.Accept()
		if err == nil {
			pause = minPause
			s.accepting.Add(1)
			go s.serveConn(nc)
			continue
		}
		var tempErr interface{ Temporary() bool }
		if !errors.As(err, &tempErr) || !tempErr.Temporary() {
			return err
		}
		timer := s.cfg.Clock.NewTimer(pause)
		select {
		case <-timer.C():
		case <-s.stopping:
			timer.Stop()
			return nil
		}
		pause = min(2*pause, maxPause)
	}
}

// serveConn performs the handshake and serves the connection. REQUIRES: the caller has called s.accepting.Add(1).
func (s *Server) serveConn(raw net.Conn) {
	accepted := sync.OnceFunc(s.accepting.Done)
	defer accepted()
	if s.isStopping() || s.isCrowdedUnderPressure() {
		_ = raw.Close()
		return
	}
	_ = raw.SetDeadline(now().Add(s.cfg.HandshakeTimeout))
	nc := raw
	info := credentials.AuthInfo(nil)
	if s.cfg.Credentials != nil {
		var err error
		if nc, info, err = s.cfg.Credentials.ServerHandshake(raw); err != nil {
			if !errors.Is(err, credentials.ErrConnDispatched) {
				_ = raw.Close()
			}
			return
		}
	}
	c := s.newConn(nc, info)
	s.mu.Lock()
	s.conns[c] = struct{}{}
	forceStop := s.forceStop
	s.mu.Unlock()
	if forceStop {
		c.close(io.ErrClosedPipe)
	}
	c.serve(func() {
		_ = raw.SetDeadline(time.Time{})
		accepted()
	})
	s.mu.Lock()
	delete(s.conns, c)
	s.connClosed.Broadcast()
	s.mu.Unlock()
}

// assign runs a unary call on an idle worker or a new goroutine.
func (s *Server) assign(call *Call) {
	call.copyBody()
	select {
	case s.work <- call:
	default:
		go call.run()
	}
}

// maxCallsPerWorker is the number of calls after which a worker is replaced, to free its grown stack.
const maxCallsPerWorker = 1 << 16

func (s *Server) serveWork() {
	for range maxCallsPerWorker {
		select {
		case call := <-s.work:
			call.run()
		case <-s.stopped:
			return
		}
	}
	go s.serveWork()
}

// tick periodically increments s.ticks and checks all connections for timeouts, until the server stops.
func (s *Server) tick() {
	ticker := s.cfg.Clock.NewTicker(s.tickLength)
	defer ticker.Stop()
	var conns []*conn
	for {
		select {
		case <-s.stopped:
			return
		case <-ticker.C():
		}
		now := s.ticks.Add(1)
		s.mu.Lock()
		conns = slices.AppendSeq(conns, maps.Keys(s.conns))
		s.mu.Unlock()
		for _, c := range conns {
			c.tick(now)
		}
		clear(conns)
		conns = conns[:0]
	}
}

// Stop closes all connections, and waits until they have ended. It does not wait for handlers to return.
func (s *Server) Stop() { s.stop(false) }

// GracefulStop refuses new connections and calls, and waits until all running calls are answered. A concurrent Stop
// ends the wait.
func (s *Server) GracefulStop() { s.stop(true) }

func (s *Server) stop(graceful bool) {
	s.mu.Lock()
	s.stopOnce.Do(func() { close(s.stopping) })
	for l := range s.listeners {
		_ = l.Close()
	}
	if !graceful {
		s.forceStop = true
		for c := range s.conns {
			go c.close(io.ErrClosedPipe) // Closing may block if the client does not read.
		}
	}
	s.mu.Unlock()
	s.accepting.Wait()
	s.mu.Lock()
	for c := range s.conns {
		if graceful {
			go c.drain()
		}
	}
	for len(s.conns) > 0 {
		s.connClosed.Wait()
	}
	if !s.ended {
		s.ended = true
		close(s.stopped)
	}
	s.mu.Unlock()
	if graceful {
		s.handlers.Wait()
	}
}

// find returns the method with the given path. If there is none, it returns a gRPC error for the client.
func (s *Server) find(path string) (*method, *status.Status) {
	if m := s.methods[path]; m != nil {
		return m, nil
	}
	text := fmt.Sprintf("malformed method name: %q", path)
	if at := strings.LastIndexByte(path, '/'); at > 0 && path[0] == '/' {
		service := path[1:at]
		name := path[at+1:]
		text = "unknown service " + service
		if _, ok := s.services[service]; ok {
			text = "unknown method " + name + " for service " + service
		}
	}
	return nil, status.New(codes.Unimplemented, text)
}

// A stand-in for the node-driver-registrar sidecar, whose releases cannot be installed as a Go module. It takes the same
// two flags, asks the driver for its name, and announces the driver to the kubelet.
package main

import (
	"context"
	"flag"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	api "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

type registrar struct {
	api.UnimplementedRegistrationServer
	name, endpoint string
}

func (r registrar) GetInfo(context.Context, *api.InfoRequest) (*api.PluginInfo, error) {
	return &api.PluginInfo{Type: api.CSIPlugin, Name: r.name, Endpoint: r.endpoint, SupportedVersions: []string{"1.0.0"}}, nil
}

func (registrar) NotifyRegistrationStatus(_ context.Context, status *api.RegistrationStatus) (*api.RegistrationStatusResponse, error) {
	if !status.PluginRegistered {
		log.Fatal(status.Error)
	}
	return &api.RegistrationStatusResponse{}, nil
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	address := flag.String("csi-address", "", "the driver's socket in this container")
	endpoint := flag.String("kubelet-registration-path", "", "the driver's socket on the node")
	flag.Parse()
	running, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	driver := must(grpc.NewClient("unix://"+*address, grpc.WithTransportCredentials(insecure.NewCredentials())))
	info := must(csi.NewIdentityClient(driver).GetPluginInfo(running, &csi.GetPluginInfoRequest{}, grpc.WaitForReady(true)))
	socket := "/registration/" + info.Name + "-reg.sock"
	os.Remove(socket)
	server := grpc.NewServer()
	api.RegisterRegistrationServer(server, registrar{name: info.Name, endpoint: *endpoint})
	go server.Serve(must(net.Listen("unix", socket)))
	<-running.Done()
	server.Stop()
}

// The simulated CUDA device's operators and memory.
//
// PyTorch's CPU build leaves the dispatcher's CUDA slots empty. This library fills them all with one kernel, which
// checks the arguments as CUDA would, labels them as CPU tensors, calls the CPU's kernel, and labels the arguments
// and the results as CUDA tensors again.

#include <ATen/CPUGeneratorImpl.h>
#include <ATen/Context.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <c10/core/CPUAllocator.h>

#include <map>
#include <set>

using namespace c10;

namespace {

constexpr DeviceIndex MAX_GPUS = 8;
constexpr int64_t BLOCK_BYTES = 512;  // CUDA's caching allocator rounds every size up to this.

// Operators whose result, or its size, the host must wait for.
const std::set<std::string> SYNCHRONIZING{
    "_local_scalar_dense", "_unique", "_unique2", "bincount", "equal", "masked_select", "nonzero",
    "repeat_interleave", "unique_consecutive", "unique_dim"};
// From the documentation of `torch.use_deterministic_algorithms`.
const std::set<std::string> NONDETERMINISTIC{
    "_adaptive_avg_pool2d_backward", "_adaptive_avg_pool3d_backward", "_ctc_loss_backward",
    "adaptive_max_pool2d_backward", "avg_pool3d_backward", "fractional_max_pool2d_backward",
    "fractional_max_pool3d_backward", "grid_sampler_2d_backward", "grid_sampler_3d_backward",
    "reflection_pad1d_backward", "reflection_pad3d_backward", "upsample_bicubic2d_backward",
    "upsample_bilinear2d_backward", "upsample_linear1d_backward", "upsample_trilinear3d_backward"};
// cuBLAS has no integer types.
const std::set<std::string> FLOATING_POINT_ONLY{"addmm", "addmv", "baddbmm", "bmm", "dot", "mm"};

struct Memory {
  std::atomic<int64_t> live_bytes{0}, peak_bytes{0};
  std::atomic<double> fraction{1};
};

Memory memories[MAX_GPUS];
std::atomic<int64_t> total_bytes{int64_t{80} << 30};
thread_local DeviceIndex current_index = 0;
std::mutex mutex;  // For the next two.
std::map<std::string, int64_t> counts;
std::set<void*> generators;

void count(const std::string& field, const std::string& name) {
  std::lock_guard lock(mutex);
  ++counts[field + "\t" + name];
}

bool is_cuda_generator(const at::Generator& generator) {
  std::lock_guard lock(mutex);
  return generators.contains(generator.unsafeGetGeneratorImpl());
}

struct DeviceGuardImpl : impl::NoOpDeviceGuardImpl<kCUDA> {
  Device getDevice() const override { return {kCUDA, current_index}; }
  void setDevice(Device device) const override { uncheckedSetDevice(device); }
  void uncheckedSetDevice(Device device) const noexcept override {
    if (device.has_index()) current_index = device.index();
  }
  Device exchangeDevice(Device device) const override {
    const auto before = getDevice();
    setDevice(device);
    return before;
  }
  Stream getStream(Device device) const noexcept override {
    return Stream(Stream::DEFAULT, device.has_index() ? device : getDevice());
  }
  Stream getDefaultStream(Device device) const override { return getStream(device); }
  Stream exchangeStream(Stream stream) const noexcept override { return stream; }
  DeviceIndex deviceCount() const noexcept override { return MAX_GPUS; }
  void record(void**, const Stream&, const DeviceIndex, const EventFlag) const override {}
  void block(void*, const Stream&) const override {}
  void synchronizeDevice(const DeviceIndex) const override { count("syncs", "synchronize"); }
};
C10_REGISTER_GUARD_IMPL(CUDA, DeviceGuardImpl)

// The CPU's memory behind a CUDA storage, which counts as the GPU's for as long as it lives.
struct Allocation {
  DataPtr data;
  Memory& memory;
  int64_t bytes;

  static void release(void* pointer) {
    const std::unique_ptr<Allocation> allocation(static_cast<Allocation*>(pointer));
    allocation->memory.live_bytes -= allocation->bytes;
  }
};

// Reaches a protected member.
struct DeviceSetter : TensorImpl {
  static void set(TensorImpl* tensor, Device device) { tensor->*(&DeviceSetter::device_opt_) = device; }
};

// Moves a tensor to a device without copying it, and returns the bytes that this adds to a GPU's memory.
int64_t relabel(const at::Tensor& tensor, Device device) {
  auto* impl = tensor.unsafeGetTensorImpl();
  if (impl->device() != device) {
    impl->_change_backend_component_keys(device);
    DeviceSetter::set(impl, device);
  }
  if (!impl->has_storage()) return 0;
  auto* storage = impl->storage().unsafeGetStorageImpl();
  auto& data = storage->_mutable_data_ptr_no_checks();
  data.unsafe_set_device(device);
  if (!device.is_cuda() || data.get_deleter() == Allocation::release) return 0;
  void* address = data.get();
  const int64_t bytes = (int64_t(storage->nbytes()) + BLOCK_BYTES - 1) / BLOCK_BYTES * BLOCK_BYTES;
  auto& memory = memories[device.index()];
  data = DataPtr(address, new Allocation{std::move(data), memory, bytes}, Allocation::release, device);
  memory.live_bytes += bytes;
  return bytes;
}

void check_memory(Device device, int64_t added_bytes) {
  auto& memory = memories[device.index()];
  const int64_t live_bytes = memory.live_bytes, limit_bytes = total_bytes * memory.fraction;
  TORCH_CHECK_WITH(OutOfMemoryError, !added_bytes || live_bytes <= limit_bytes,
                   "CUDA out of memory. Tried to allocate ", added_bytes, " bytes on a simulated GPU, of which ",
                   limit_bytes, " bytes may be used.");
  memory.peak_bytes = std::max<int64_t>(memory.peak_bytes, live_bytes);
}

template <class Visitor>
void for_each_tensor(const IValue& value, const Visitor& visit) {
  if (value.isTensor() && value.toTensor().defined()) visit(value.toTensor());
  if (value.isList())
    for (const auto& item : value.toListRef()) for_each_tensor(item, visit);
}

// The GPU that a call runs on, and its arguments that are on a GPU.
struct Placement {
  Device device;
  std::vector<std::pair<at::Tensor, Device>> tensors;
};

// Refuses the arguments that CUDA refuses, and replaces a `device` argument with the CPU.
Placement place(const std::string& name, const FunctionSchema& schema, IValue* arguments) {
  std::optional<Device> device, other_device;
  std::vector<std::pair<at::Tensor, Device>> tensors;
  for (size_t position = 0; position < schema.arguments().size(); ++position) {
    auto& value = arguments[position];
    if (value.isDevice() && value.toDevice().is_cuda()) {
      device = value.toDevice().has_index() ? value.toDevice() : Device(kCUDA, current_index);
      value = Device(kCPU);
    }
    TORCH_CHECK(!value.isGenerator() || is_cuda_generator(value.toGenerator()),
                "Expected a 'cuda' device type for generator but found 'cpu'");
    const auto* alias = schema.arguments()[position].alias_info();
    const bool is_written = alias && alias->isWrite();
    const bool is_index = position == 1 && (name == "index" || name == "_index_put_impl_");
    for_each_tensor(value, [&](const at::Tensor& tensor) {
      if (tensor.is_cuda()) {
        tensors.emplace_back(tensor, tensor.device());
        (device && *device != tensor.device() ? other_device : device) = tensor.device();
        if (is_index && tensor.scalar_type() == kBool) count("syncs", "boolean index");
      } else if (is_index) {
        count("syncs", "upload");
      } else if (tensor.dim() || is_written) {  // A scalar may stay on the CPU.
        other_device = tensor.device();
      }
    });
  }
  device = device.value_or(Device(kCUDA, current_index));
  TORCH_CHECK(name == "copy_" || !other_device, "Expected all tensors to be on the same device, but found at least ",
              "two devices, ", *device, " and ", *other_device, "! (in ", name, ")");
  return {*device, std::move(tensors)};
}

// Replaces the arguments that only CUDA's kernels accept.
void adapt_for_cpu(const std::string& name, const FunctionSchema& schema, IValue* arguments) {
  if ((name == "_softmax" || name == "_log_softmax") && /* half_to_float */ arguments[2].toBool()) {
    arguments[0] = arguments[0].toTensor().to(kFloat);
    arguments[2] = false;
  }
  if (name.ends_with("softmax_backward_data")) /* input_dtype */ arguments[3] = arguments[0].toTensor().scalar_type();
  if (name == "set_" && schema.arguments().size() > 1 && arguments[1].isStorage())
    arguments[1].toStorage().mutable_data_ptr().unsafe_set_device(kCPU);
}

void kernel(const OperatorHandle& op, Stack* stack) {
  const auto& schema = op.schema();
  const auto name = schema.name().substr(schema.name().find("::") + 2);
  const size_t first = stack->size() - schema.arguments().size();
  IValue* arguments = stack->data() + first;
  adapt_for_cpu(name, schema, arguments);
  const auto placement = place(name, schema, arguments);

  if (NONDETERMINISTIC.contains(name)) at::globalContext().alertNotDeterministic(name + "_cuda");
  if (FLOATING_POINT_ONLY.contains(name)) {
    const auto type = arguments[0].toTensor().scalar_type();
    TORCH_CHECK_NOT_IMPLEMENTED(!isIntegralType(type, true), '"', name, "_cuda\" not implemented for '", type, "'");
  }
  count("operators", name);
  if (SYNCHRONIZING.contains(name)) count("syncs", name);
  const bool is_copy = name == "copy_";
  if (is_copy && placement.tensors.size() == 1 && !/* non_blocking */ arguments[2].toBool())
    count("syncs", arguments[0].toTensor().is_cuda() ? "upload" : "download");

  int64_t added_bytes = 0;
  const auto restore = [&] {
    for (const auto& [tensor, device] : placement.tensors) added_bytes += relabel(tensor, device);
  };
  for (const auto& [tensor, device] : placement.tensors) relabel(tensor, kCPU);
  try {
    op.redispatchBoxed(DispatchKeySet(DispatchKey::CPU), stack);
  } catch (...) {
    restore();
    throw;
  }
  restore();
  for (size_t position = first; position < stack->size() && !is_copy; ++position)
    for_each_tensor((*stack)[position], [&](const at::Tensor& result) {
      added_bytes += relabel(result, placement.device);
    });
  check_memory(placement.device, added_bytes);
}

}  // namespace

namespace at {

struct CUDAHooks : CUDAHooksInterface {
  CUDAHooks(CUDAHooksArgs) {}
  void init() const override {}
  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return true; }
  bool hasCUDA() const override { return true; }
  bool hasPrimaryContext(DeviceIndex) const override { return true; }
  DeviceIndex deviceCount() const override { return MAX_GPUS; }
  DeviceIndex getCurrentDevice() const override { return current_index; }
  Allocator* getPinnedMemoryAllocator() const override { return GetCPUAllocator(); }
  Generator getNewGenerator(DeviceIndex) const override {
    // Never freed, so that no generator for the CPU gets its address.
    auto* generator = new Generator(detail::createCPUGenerator());
    std::lock_guard lock(mutex);
    generators.insert(generator->unsafeGetGeneratorImpl());
    return *generator;
  }
};
REGISTER_CUDA_HOOKS(CUDAHooks)

}  // namespace at

extern "C" {

// Registers the kernel for every operator so far that needs one.
void register_kernels() {
  auto& dispatcher = Dispatcher::singleton();
  for (const auto& name : dispatcher.getAllOpNames()) {
    const auto op = dispatcher.findSchema(name);
    if (!op || op->hasKernelForDispatchKey(DispatchKey::CUDA)) continue;
    // These have one kernel for all devices, which would choose CUDA's libraries.
    const bool chooses_by_device = name.name.starts_with("bitsandbytes::") || name.name == "aten::convolution" ||
                                   name.name == "aten::convolution_backward" ||
                                   (name.name == "aten::copy_" && name.overload_name.empty());
    if (chooses_by_device || op->hasKernelForDispatchKey(DispatchKey::CPU))
      new RegistrationHandleRAII(dispatcher.registerImpl(
          name, DispatchKey::CUDA, KernelFunction::makeFromBoxedFunction<&kernel>(), {}, nullptr, "simulated"));
  }
}

// Returns and resets the counts, as lines of field, name and number between tabs.
const char* take_counts() {
  static std::string text;
  std::lock_guard lock(mutex);
  text.clear();
  for (const auto& [key, calls] : std::exchange(counts, {})) text += key + "\t" + std::to_string(calls) + "\n";
  return text.c_str();
}

void count_sync(const char* cause) { count("syncs", cause); }
int64_t get_device() { return current_index; }
void set_device(int64_t index) { current_index = index; }
int64_t get_total_bytes() { return total_bytes; }
void set_total_bytes(int64_t bytes) { total_bytes = bytes; }
double get_fraction(int64_t index) { return memories[index].fraction; }
void set_fraction(int64_t index, double fraction) { memories[index].fraction = fraction; }
int64_t get_live_bytes(int64_t index) { return memories[index].live_bytes; }
int64_t get_peak_bytes(int64_t index) { return memories[index].peak_bytes; }
void reset_peak(int64_t index) { memories[index].peak_bytes = memories[index].live_bytes.load(); }

}  // extern "C"

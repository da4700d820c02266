//! The functions of Aravis 0.8 that a station needs, loaded at run time so that nobody else needs the library.
//!
//! Each handle holds one reference to a live object. An error is Aravis's own message.

#![expect(unsafe_code, reason = "Aravis is a C library")]

use std::{
    ffi::{CStr, CString, c_char, c_int, c_uint, c_void},
    marker::PhantomData,
    ptr::{self, NonNull},
    slice,
    time::Duration,
};

use libloading::Library;
use lineside_wire::display::one_line;
use serde::Serialize;

use crate::Failure;

const LIBRARY: &str = if cfg!(target_os = "macos") { "libaravis-0.8.0.dylib" } else { "libaravis-0.8.so.0" };

const STATUS_SUCCESS: c_int = 0;
/// An image, and an image with chunks behind it.
const IMAGE_PAYLOADS: [c_int; 2] = [1, 5];
const SOCKET_BUFFER_FIXED: c_int = 0;
const PACKET_SOCKET_DISABLED: c_int = 1;

type Object = *mut c_void;
type Text = *const c_char;
type ErrorOut = *mut *mut GError;

#[repr(C)]
struct GError {
    domain: u32,
    code: c_int,
    message: Text,
}

#[repr(C)]
struct GSList {
    data: Object,
    next: *const GSList,
}

macro_rules! functions {
    ($($name:ident $arguments:tt $(-> $result:ty)?;)*) => {
        /// The loaded library.
        pub(crate) struct Aravis {
            $($name: unsafe extern "C" fn $arguments $(-> $result)?,)*
            /// Since 0.8.23.
            image_padding: Option<unsafe extern "C" fn(Object, *mut c_int, *mut c_int)>,
            /// Only in glibc.
            configure_lookup: Option<unsafe extern "C" fn(Text, Text) -> c_int>,
        }

        fn resolve(library: &'static Library) -> Result<Aravis, libloading::Error> {
            // SAFETY: the types are those of the headers of Aravis 0.8, GLib and glibc, and the library is never unloaded.
            unsafe {
                let image_padding = library.get("arv_buffer_get_image_padding").ok().map(|symbol| *symbol);
                let configure_lookup = library.get("__nss_configure_lookup").ok().map(|symbol| *symbol);
                Ok(Aravis { $($name: *library.get(stringify!($name))?,)* image_padding, configure_lookup })
            }
        }
    };
}

functions! {
    g_error_free(*mut GError);
    g_object_unref(Object);
    g_object_set(Object, Text, ...);
    arv_update_device_list();
    arv_get_n_devices() -> c_uint;
    arv_get_device_id(c_uint) -> Text;
    arv_get_device_vendor(c_uint) -> Text;
    arv_get_device_model(c_uint) -> Text;
    arv_get_device_serial_nbr(c_uint) -> Text;
    arv_get_device_address(c_uint) -> Text;
    arv_get_device_protocol(c_uint) -> Text;
    arv_camera_new(Text, ErrorOut) -> Object;
    arv_camera_get_device(Object) -> Object;
    arv_camera_is_gv_device(Object) -> c_int;
    arv_camera_gv_set_stream_options(Object, c_int);
    arv_camera_set_trigger(Object, Text, ErrorOut);
    arv_camera_clear_triggers(Object, ErrorOut);
    arv_camera_software_trigger(Object, ErrorOut);
    arv_camera_start_acquisition(Object, ErrorOut);
    arv_camera_stop_acquisition(Object, ErrorOut);
    arv_camera_set_exposure_time(Object, f64, ErrorOut);
    arv_camera_get_exposure_time(Object, ErrorOut) -> f64;
    arv_camera_set_gain(Object, f64, ErrorOut);
    arv_camera_get_gain(Object, ErrorOut) -> f64;
    arv_camera_set_frame_rate(Object, f64, ErrorOut);
    arv_camera_get_frame_rate(Object, ErrorOut) -> f64;
    arv_camera_get_pixel_format(Object, ErrorOut) -> u32;
    arv_camera_get_payload(Object, ErrorOut) -> c_uint;
    arv_camera_create_stream(Object, Object, Object, ErrorOut) -> Object;
    arv_device_get_feature(Object, Text) -> Object;
    arv_device_execute_command(Object, Text, ErrorOut);
    arv_device_read_register(Object, u64, *mut u32, ErrorOut) -> c_int;
    arv_gv_device_is_controller(Object) -> c_int;
    arv_dom_node_get_node_name(Object) -> Text;
    arv_gc_enumeration_get_entries(Object) -> *const GSList;
    arv_gc_enum_entry_get_value(Object, ErrorOut) -> i64;
    arv_gc_feature_node_get_name(Object) -> Text;
    arv_gc_feature_node_set_value_from_string(Object, Text, ErrorOut);
    arv_gc_feature_node_get_value_as_string(Object, ErrorOut) -> Text;
    arv_stream_push_buffer(Object, Object);
    arv_stream_timeout_pop_buffer(Object, u64) -> Object;
    arv_buffer_new_allocate(usize) -> Object;
    arv_buffer_get_status(Object) -> c_int;
    arv_buffer_get_payload_type(Object) -> c_int;
    arv_buffer_get_data(Object, *mut usize) -> *const u8;
    arv_buffer_get_frame_id(Object) -> u64;
    arv_buffer_get_timestamp(Object) -> u64;
    arv_buffer_get_system_timestamp(Object) -> u64;
    arv_buffer_get_image_width(Object) -> c_int;
    arv_buffer_get_image_height(Object) -> c_int;
    arv_buffer_get_image_pixel_format(Object) -> u32;
}

/// A camera that has responded to a discovery.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Device {
    /// What opens it.
    pub id: String,
    /// Its maker.
    pub vendor: String,
    /// Its model.
    pub model: String,
    /// Its serial number.
    pub serial: String,
    /// Its IP address, or `USB3`.
    pub address: String,
    /// `GigEVision` or `USB3Vision`.
    pub protocol: String,
}

/// Looks for cameras on USB, and with a broadcast on each network. It takes about a second.
///
/// # Errors
/// The library cannot be loaded.
pub fn discover() -> Result<Vec<Device>, Failure> {
    Ok(Aravis::load()?.discover())
}

impl Aravis {
    pub(crate) fn load() -> Result<&'static Self, Failure> {
        // SAFETY: the initialisers of Aravis and GLib have no preconditions.
        let library = unsafe { Library::new(LIBRARY) };
        let aravis = library.and_then(|library| resolve(Box::leak(Box::new(library)))).map_err(|error| {
            let cause =
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            Failure::NoLibrary(cause)
        })?;
        Ok(Box::leak(Box::new(aravis)))
    }

    pub(crate) fn discover(&self) -> Vec<Device> {
        // SAFETY: each index is below the count, and each text is copied before the next update frees it.
        unsafe {
            (self.arv_update_device_list)();
            let device = |index| Device {
                id: copied((self.arv_get_device_id)(index)),
                vendor: copied((self.arv_get_device_vendor)(index)),
                model: copied((self.arv_get_device_model)(index)),
                serial: copied((self.arv_get_device_serial_nbr)(index)),
                address: copied((self.arv_get_device_address)(index)),
                protocol: copied((self.arv_get_device_protocol)(index)),
            };
            (0..(self.arv_get_n_devices)()).map(device).collect()
        }
    }

    /// Makes this whole process look host names up only in `/etc/hosts`.
    pub(crate) fn turn_off_dns(&self) {
        if let Some(configure) = self.configure_lookup {
            // SAFETY: both texts are constants. A camera's process calls this first, so no thread is in a lookup.
            unsafe { configure(c"hosts".as_ptr(), c"files".as_ptr()) };
        }
    }

    pub(crate) fn open(&'static self, id: &str) -> Result<Camera, Failure> {
        let id = c_text(id)?;
        // SAFETY: the id outlives the call.
        let object = self.checked(|error| unsafe { (self.arv_camera_new)(id.as_ptr(), error) })?;
        let object =
            NonNull::new(object).ok_or_else(|| Failure::Device("no such camera".to_owned()))?.as_ptr();
        // SAFETY: the camera is live. It owns its device, which lives as long.
        let (device, is_gige) =
            unsafe { ((self.arv_camera_get_device)(object), (self.arv_camera_is_gv_device)(object) != 0) };
        Ok(Camera { aravis: self, object, device, is_gige })
    }

    /// Makes a call that may set a `GError`.
    fn checked<T>(&self, call: impl FnOnce(ErrorOut) -> T) -> Result<T, Failure> {
        let mut error = ptr::null_mut();
        let value = call(&raw mut error);
        if error.is_null() {
            return Ok(value);
        }
        // SAFETY: the call has made this error for its caller, who frees it once.
        unsafe {
            let message = copied((*error).message);
            (self.g_error_free)(error);
            Err(Failure::Device(message))
        }
    }
}

/// An open camera. Dropping it gives up its control.
pub(crate) struct Camera {
    aravis: &'static Aravis,
    object: Object,
    device: Object,
    pub(crate) is_gige: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Command {
    ClearTriggers,
    SoftwareTrigger,
    Start,
    Stop,
}

/// A value whose feature has several names, which Aravis knows.
#[derive(Clone, Copy)]
pub(crate) enum Quantity {
    ExposureUs,
    Gain,
    FrameRate,
}

/// The type of a feature.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Boolean,
    Command,
    Enumeration,
    Float,
    Other,
}

impl Camera {
    pub(crate) fn execute(&self, command: Command) -> Result<(), Failure> {
        let function = match command {
            Command::ClearTriggers => self.aravis.arv_camera_clear_triggers,
            Command::SoftwareTrigger => self.aravis.arv_camera_software_trigger,
            Command::Start => self.aravis.arv_camera_start_acquisition,
            Command::Stop => self.aravis.arv_camera_stop_acquisition,
        };
        // SAFETY: the camera is live.
        self.aravis.checked(|error| unsafe { function(self.object, error) })
    }

    /// Makes a rising edge of this source start a frame, and turns all other triggers off.
    pub(crate) fn set_trigger(&self, source: &str) -> Result<(), Failure> {
        let (aravis, source) = (self.aravis, c_text(source)?);
        // SAFETY: the camera is live, and the text outlives the call.
        aravis
            .checked(|error| unsafe { (aravis.arv_camera_set_trigger)(self.object, source.as_ptr(), error) })
    }

    /// Returns the value that the camera then has.
    pub(crate) fn set_quantity(&self, quantity: Quantity, value: f64) -> Result<f64, Failure> {
        let aravis = self.aravis;
        let (set, get) = match quantity {
            Quantity::ExposureUs => {
                (aravis.arv_camera_set_exposure_time, aravis.arv_camera_get_exposure_time)
            }
            Quantity::Gain => (aravis.arv_camera_set_gain, aravis.arv_camera_get_gain),
            Quantity::FrameRate => (aravis.arv_camera_set_frame_rate, aravis.arv_camera_get_frame_rate),
        };
        // SAFETY: the camera is live.
        aravis.checked(|error| unsafe { set(self.object, value, error) })?;
        // SAFETY: the camera is live.
        aravis.checked(|error| unsafe { get(self.object, error) })
    }

    pub(crate) fn set(&self, feature: &str, value: &str) -> Result<(), Failure> {
        let (set, node, value) =
            (self.aravis.arv_gc_feature_node_set_value_from_string, self.node(feature)?, c_text(value)?);
        // SAFETY: the node lives as long as the camera, and the text outlives the call.
        self.aravis.checked(|error| unsafe { set(node, value.as_ptr(), error) })
    }

    pub(crate) fn get(&self, feature: &str) -> Result<String, Failure> {
        let (get, node) = (self.aravis.arv_gc_feature_node_get_value_as_string, self.node(feature)?);
        // SAFETY: the node lives as long as the camera, and keeps its text until its next call.
        self.aravis.checked(|error| unsafe { copied(get(node, error)) })
    }

    pub(crate) fn kind(&self, feature: &str) -> Result<Kind, Failure> {
        let node = self.node(feature)?;
        // SAFETY: a feature is a node of the camera's description, and the name of its element is a constant.
        let element = unsafe { copied((self.aravis.arv_dom_node_get_node_name)(node)) };
        Ok(match element.as_str() {
            "Boolean" => Kind::Boolean,
            "Command" => Kind::Command,
            "Enumeration" => Kind::Enumeration,
            "Float" | "FloatReg" | "Converter" => Kind::Float,
            _ => Kind::Other,
        })
    }

    /// The number that the entry `name` of an enumeration stands for.
    pub(crate) fn entry_value(&self, feature: &str, name: &str) -> Option<i64> {
        let aravis = self.aravis;
        let node = self.node(feature).ok().filter(|_| self.kind(feature) == Ok(Kind::Enumeration))?;
        // SAFETY: the node is an enumeration. It owns its list of entries, and both live as long as the camera.
        unsafe {
            let mut rest = (aravis.arv_gc_enumeration_get_entries)(node);
            while let Some(&GSList { data: entry, next }) = rest.as_ref() {
                if copied((aravis.arv_gc_feature_node_get_name)(entry)) == name {
                    return aravis.checked(|error| (aravis.arv_gc_enum_entry_get_value)(entry, error)).ok();
                }
                rest = next;
            }
        }
        None
    }

    /// Executes a feature of [`Kind::Command`].
    pub(crate) fn execute_feature(&self, feature: &str) -> Result<(), Failure> {
        let (execute, feature) = (self.aravis.arv_device_execute_command, c_text(feature)?);
        // SAFETY: the device is live, and the text outlives the call.
        self.aravis.checked(|error| unsafe { execute(self.device, feature.as_ptr(), error) })
    }

    fn node(&self, feature: &str) -> Result<Object, Failure> {
        let feature = c_text(feature)?;
        // SAFETY: the device is live, and the text outlives the call. Only features have names.
        let node = unsafe { (self.aravis.arv_device_get_feature)(self.device, feature.as_ptr()) };
        if node.is_null() {
            Err(Failure::Device("the camera has no such feature".to_owned()))
        } else {
            Ok(node)
        }
    }

    /// The number of its pixel format, and the bytes of a frame.
    pub(crate) fn format_and_payload(&self) -> Result<(u32, usize), Failure> {
        let aravis = self.aravis;
        // SAFETY: the camera is live.
        let read = |get: unsafe extern "C" fn(Object, ErrorOut) -> u32| {
            aravis.checked(|error| unsafe { get(self.object, error) })
        };
        Ok((read(aravis.arv_camera_get_pixel_format)?, read(aravis.arv_camera_get_payload)? as usize))
    }

    /// Asks the camera for its protocol's version, which each one has at address 0.
    pub(crate) fn ping(&self) -> Result<(), Failure> {
        let (read, mut version) = (self.aravis.arv_device_read_register, 0);
        // SAFETY: the device is live, and the value outlives the call.
        self.aravis.checked(|error| unsafe { read(self.device, 0, &raw mut version, error) }).map(drop)
    }

    /// Whether this process may write to it. A second program opens a GigE camera without an error.
    pub(crate) fn is_controlled(&self) -> bool {
        // SAFETY: the device is live, and of the type that the function takes.
        !self.is_gige || unsafe { (self.aravis.arv_gv_device_is_controller)(self.device) != 0 }
    }

    pub(crate) fn stream(
        &self,
        buffers: usize,
        payload: usize,
        socket_bytes: c_int,
    ) -> Result<Stream<'_>, Failure> {
        let (aravis, none) = (self.aravis, ptr::null_mut());
        if self.is_gige {
            // Only root may open a packet socket, so a trial as root would hide the losses that the service has.
            // SAFETY: the camera is live, and a GigE one.
            unsafe { (aravis.arv_camera_gv_set_stream_options)(self.object, PACKET_SOCKET_DISABLED) };
        }
        // SAFETY: the camera is live, and the callback is optional.
        let object = aravis
            .checked(|error| unsafe { (aravis.arv_camera_create_stream)(self.object, none, none, error) })?;
        let object = NonNull::new(object)
            .ok_or_else(|| Failure::Device("the camera has no stream".to_owned()))?
            .as_ptr();
        if self.is_gige {
            let (mode, size) = (c"socket-buffer".as_ptr(), c"socket-buffer-size".as_ptr());
            // SAFETY: a GigE stream has both properties, each an int, and the list ends with null.
            unsafe { (aravis.g_object_set)(object, mode, SOCKET_BUFFER_FIXED, size, socket_bytes, none) };
        }
        for _ in 0..buffers {
            // SAFETY: the stream is live, and takes over the new buffer.
            unsafe { (aravis.arv_stream_push_buffer)(object, (aravis.arv_buffer_new_allocate)(payload)) };
        }
        Ok(Stream { aravis, object, payload, camera: PhantomData })
    }
}

impl Drop for Camera {
    fn drop(&mut self) {
        // SAFETY: this is the handle's one reference, and its stream has been dropped.
        unsafe { (self.aravis.g_object_unref)(self.object) }
    }
}

/// The frames of a camera.
pub(crate) struct Stream<'a> {
    aravis: &'static Aravis,
    object: Object,
    /// The size of each buffer.
    payload: usize,
    camera: PhantomData<&'a ()>,
}

// SAFETY: shared, it only pops and pushes buffers, and Aravis keeps those in queues that are made for threads.
unsafe impl Sync for Stream<'_> {}

/// An image of which all data has arrived.
pub(crate) struct Image<'a> {
    pub(crate) id: u64,
    /// By the camera's clock.
    pub(crate) timestamp: Duration,
    /// When its first packet arrived, since 1970.
    pub(crate) arrived: Duration,
    pub(crate) size: [usize; 2],
    pub(crate) format: u32,
    /// The bytes after each row.
    pub(crate) padding: usize,
    pub(crate) data: &'a [u8],
}

pub(crate) enum Buffer<'a> {
    Image(Image<'a>),
    Incomplete,
    /// It has this type of payload.
    Other(c_int),
}

impl Stream<'_> {
    /// Lends the next buffer to `take`. `None` if none comes in time.
    pub(crate) fn next<T>(&self, timeout: Duration, take: impl FnOnce(Buffer<'_>) -> T) -> Option<T> {
        let aravis = self.aravis;
        // SAFETY: the stream is live. Aravis does not touch a popped buffer, whose data is lent only until it is pushed.
        unsafe {
            let buffer = NonNull::new((aravis.arv_stream_timeout_pop_buffer)(
                self.object,
                timeout.as_micros() as u64,
            ))?;
            let result = take(self.contents(buffer.as_ptr()));
            (aravis.arv_stream_push_buffer)(self.object, buffer.as_ptr());
            Some(result)
        }
    }

    /// # Safety
    /// `buffer` is one of this stream's, and stays popped for as long as the result lives.
    unsafe fn contents(&self, buffer: Object) -> Buffer<'_> {
        let aravis = self.aravis;
        // SAFETY: the buffer is live, the functions of images are called only for one, and the slice ends within the
        // `payload` bytes that were allocated, whatever length the camera has claimed.
        unsafe {
            if (aravis.arv_buffer_get_status)(buffer) != STATUS_SUCCESS {
                return Buffer::Incomplete;
            }
            let payload_type = (aravis.arv_buffer_get_payload_type)(buffer);
            let (mut length, mut padding) = (0, [0; 2]);
            let data = (aravis.arv_buffer_get_data)(buffer, &raw mut length);
            if data.is_null() || !IMAGE_PAYLOADS.contains(&payload_type) {
                return Buffer::Other(payload_type);
            }
            if let Some(get) = aravis.image_padding {
                get(buffer, &raw mut padding[0], &raw mut padding[1]);
            }
            let sides = [aravis.arv_buffer_get_image_width, aravis.arv_buffer_get_image_height];
            Buffer::Image(Image {
                id: (aravis.arv_buffer_get_frame_id)(buffer),
                timestamp: Duration::from_nanos((aravis.arv_buffer_get_timestamp)(buffer)),
                arrived: Duration::from_nanos((aravis.arv_buffer_get_system_timestamp)(buffer)),
                size: sides.map(|get| get(buffer).unsigned_abs() as usize),
                format: (aravis.arv_buffer_get_image_pixel_format)(buffer),
                padding: padding[0].unsigned_abs() as usize,
                data: slice::from_raw_parts(data, length.min(self.payload)),
            })
        }
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        // SAFETY: this is the handle's one reference, and no buffer is lent.
        unsafe { (self.aravis.g_object_unref)(self.object) }
    }
}

fn c_text(text: &str) -> Result<CString, Failure> {
    CString::new(text).map_err(|error| Failure::Device(error.to_string()))
}

/// A text of Aravis or of a camera, without control characters.
///
/// # Safety
/// `text` is null, or ends with a zero byte.
unsafe fn copied(text: Text) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: as the caller has promised.
    one_line(&unsafe { CStr::from_ptr(text) }.to_string_lossy())
}
